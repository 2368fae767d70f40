#!/usr/bin/env bash
# Installs the release archive as docs/how-to/install.md describes, and runs its binaries with the oldest C library that
# the page lists as supported. Then installs the three clients, which all increment one counter on that node. The test
# container borrows its interpreters and compilers from outside.
#
#   tests/deploy/containers/archive.sh FOLDER TOOLS      the release files, and the tools that deploy/release.sh has installed
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/machine.sh"
tools=$(realpath "$2") platform=$(uname -m)-conda-linux-gnu
libraries=$tools/$platform/sysroot/lib64
with_old_glibc="$libraries/ld-2.28.so --library-path $libraries"
[ "$debian" = bullseye ] || with_old_glibc=

# Runs a script that increments the counter and prints it.
counts() { # EXPECTED SCRIPT
    local printed
    printed=$(inside bash -euc "source exports; PATH=\$PATH:$tools/bin:/opt/rust/bin; $2")
    [ "$printed" = "$1" ] || fail "it printed '$printed' instead of $1: $2"
}

"$tools/bin/python3" -m pip download --quiet --dest "$scratch/wheels" "$1"/*-any.whl
start_machine "$1" --volume={"$tools:$tools","$scratch/wheels:/opt/wheels","$(rustc --print sysroot):/opt/rust"}:ro \
    --volume "${CARGO_HOME:-$HOME/.cargo}/registry:/opt/cargo/registry:ro"
follow archive
check_manuals
check_examples /usr/local/share/troupe
docker exec --detach "$machine" sh -c "$with_old_glibc /usr/local/bin/troupe dev >exports 2>log"
wait_for "the node serves" sh -c 'cat log; grep K2V_BUCKET exports'
counts 1 "$with_old_glibc /usr/local/bin/k2v-cli incr stock apples"

counts 2 "python3 -m pip install --quiet --root-user-action ignore --no-index --find-links /opt/wheels --target python ./*_$(uname -m).whl
    cd python
    python3 -c 'from troupe_k2v import Bucket, LocalCopy
with LocalCopy.open(Bucket.from_env()[\"stock\"], \"stock.db\") as stock:
    stock.sync()
    stock.update(\"apples\", lambda item: item.json() + 1)
    stock.sync()
    print(stock.get(\"apples\").json())'"

counts 3 "npm install --silent --offline ./troupe-k2v-*.tgz
    node --input-type module -e \"import { Bucket } from 'troupe-k2v'
        console.log(await Bucket.fromEnv().partition('stock').incr('apples'))\""

counts 4 "tar -xf troupe-k2v-*.crate
    cargo new --quiet --vcs none rust
    cd rust
    cp ../troupe-k2v-*/Cargo.lock .
    export CARGO_HOME=/opt/cargo CARGO_NET_OFFLINE=true CC=$platform-gcc AR=$platform-ar
    export RUSTFLAGS='-C linker=$platform-gcc' CARGO_PROFILE_DEV_DEBUG=none
    cargo add --quiet --path ../troupe-k2v-*/
    echo 'tokio = { version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }' >>Cargo.toml
    echo '#[tokio::main]
    async fn main() -> Result<(), k2v_client::Error> {
        println!(\"{}\", k2v_client::Bucket::from_env()?.partition(\"stock\").incr(\"apples\", 1).await?);
        Ok(())
    }' >src/main.rs
    cargo run --quiet"
echo "the archive's binaries run${with_old_glibc:+ with glibc 2.28}, and serve the wheel, the npm package and the crate"
