#!/bin/sh
# The build steps of deploy/Dockerfile. Run this script from the root of the repository.
#
#   deploy/image-build.sh skeleton DIR    copies the manifests to DIR, with a placeholder for the source of each target
#   deploy/image-build.sh compile         compiles the binaries into target/release
set -eu

skeleton() { # DIR
    metadata=$(cargo metadata --no-deps --offline --format-version 1)
    paths() { # FIELD
        printf '%s' "$metadata" | grep -o "\"$1\":\"[^\"]*\"" | cut -d '"' -f 4 | sed "s|^$PWD/||"
    }

    mkdir -p "$1"
    cp --parents Cargo.lock .cargo/config.toml deploy/image-build.sh $(paths manifest_path) "$1"
    for source in $(paths src_path); do
        mkdir -p "$1/$(dirname "$source")"
        echo '#![allow(warnings)] fn main() {}' >"$1/$source"
    done
}

compile() {
    # Cargo detects changes by modification time, and the real sources may be older than the compiled placeholders.
    find . -path ./target -prune -o -name '*.rs' -exec touch {} +

    # Run one compiler job per 2 GB of available memory. The `dist` profile is not used, because it would need 2.8 GB
    # in a single process.
    jobs=$(awk '/^MemAvailable:/ { print int($2 / 2000000) }' /proc/meminfo)
    jobs=$((jobs < 1 ? 1 : jobs > $(nproc) ? $(nproc) : jobs))
    cargo build --jobs "$jobs" --release --locked --no-default-features --features jemalloc
}

case ${1:-} in
    skeleton | compile) "$@" ;;
    *) echo "usage: $0 skeleton DIR | compile" >&2 && exit 2 ;;
esac
