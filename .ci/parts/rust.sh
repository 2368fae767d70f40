# The checks, builds and tests of the Rust code.

tools() {
    provide build-essential curl python3-venv
    cargo fmt --version || rustup component add rustfmt
    cargo clippy --version || rustup component add clippy
}

formatting() {
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
    cargo fmt --manifest-path client/bindings/Cargo.toml --all --check
}

licences() {
    provide_cargo_deny
    cargo deny --workspace --locked check licenses bans sources
    cargo deny --manifest-path client/bindings/Cargo.toml --workspace --locked check --config deny.toml licenses bans sources
}

# Checks the dependencies for known vulnerabilities. Skipped if RustSec's database cannot be fetched.
advisories() {
    if ! GIT_TERMINAL_PROMPT=0 timeout 5 git ls-remote https://github.com/RustSec/advisory-db HEAD >/dev/null 2>&1; then
        skip "advisories" "git cannot reach RustSec's database from here"
        return
    fi
    provide_cargo_deny
    cargo deny --workspace --locked check advisories
}

# `lints` and `docs` use the profile `checked`, so that they do not compete for cargo's lock on the tests' build
# directory.
lints() {
    cargo clippy --profile checked --workspace --lib --bins --tests --test '*' --bench '*' --all-features -- -Dwarnings
    (cd client/bindings && cargo clippy --profile checked --locked --package troupe-local-copy-python --all-features -- -Dwarnings)
}

docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --profile checked --workspace --no-deps --all-features
}

# Builds everything that the README's two commands need, and also the test binaries that run only when selected by name.
build() {
    once build cargo test --workspace --lib --bins --test '*' --no-run
}

# Builds both binaries, optimised and with assertions. Sets $binaries to their directory, and TROUPE_TEST_BINARY so that
# the tests start them. With TROUPE_TEST_STAGED=1, uses the output of `deploy/release.sh binaries` instead.
binaries() {
    if [ -n "${TROUPE_TEST_STAGED:-}" ]; then
        binaries=$built/staging/$(dpkg --print-architecture)
    else
        binaries=$built/checked
        once binaries cargo build --profile checked --features jemalloc
    fi
    export TROUPE_TEST_BINARY=$binaries/troupe
}

# Runs the README's second command, `cargo test --workspace`, as a new user would.
tests() {
    local command="cargo test --workspace"
    grep -qxF "$command" README.md || fail "README.md does not contain the line \`$command\`"
    export PROPTEST_RNG_SEED=1
    ulimit -Sn 1024
    if [ "$(id -u)" -ne 0 ] || ! unshare --mount true; then
        skip "the tests as another user with an empty cache of crates" "that needs root and a mount namespace"
        $command --no-fail-fast
        return
    fi

    build
    unshare --mount .ci/as-new-user "$scratch" $command --no-fail-fast 2>&1 | tee "$scratch/output"
    rm -rf "$scratch/target"
    # Check that the build was reused. Only two crates are checked, on which most others depend: the binaries embed
    # their commit hash, so a change in git alone can cause them to be rebuilt.
    ! grep -E '^ *Compiling (libc|troupe-base) ' "$scratch/output" \
        || fail "the new user's cargo rebuilt the crates above instead of reusing the build"
}

# Runs the tests that `cargo test` ignores because they are slow or have extra requirements.
slow_tests() {
    binaries
    select_ignored "a minute" "XFS and Btrfs"
    # Run a fifth of the default iterations, because `simulator_sample` also covers polls and crashes. `timed` runs all
    # iterations.
    export TROUPE_TEST_POLL_ROUNDS=4000 TROUPE_TEST_FOLLOWED_WRITES=2000 TROUPE_TEST_KILLS=10
    cargo test --workspace --tests --no-fail-fast -- --ignored "${skips[@]}"
}

# Runs a fixed sample of the simulator's seeds. It reuses the optimised libraries that `binaries` has built.
simulator_sample() {
    cargo test --profile checked --package troupe-engine --test simulator -- --ignored sample::
}

mutations_apply() {
    provide git python3
    git apply --check tests/mutations/bugs.patch || fail "regenerate the patch, as tests/mutations/README.md explains"
    tests/mutations/run.py --lists
    git apply --check tests/torture/upgrade/next_version.patch || fail "regenerate the patch, as actors/control/design/upgrades.md explains"
}

cluster() {
    binaries
    select_ignored "a minute"
    # The many threads do not overload the machine, because each cluster also waits for a `ClusterPermit`.
    cargo test --workspace --test cluster -- --include-ignored --test-threads 16 "${skips[@]}"
    # Every change must open the data of earlier releases, so these ignored tests do not wait for long CI.
    cargo test --workspace --test golden -- --ignored "${skips[@]}"
}

rust_client() {
    local behaviours
    binaries
    select_ignored
    # The behaviours mostly wait, so they run in the background.
    rust_behaviours >"$scratch/behaviours.log" 2>&1 &
    behaviours=$!
    running+=("$behaviours")
    cargo test --workspace --test rust_client -- --include-ignored "${skips[@]}"
    cargo test --workspace --test driver
    wait "$behaviours" || { cat "$scratch/behaviours.log"; false; }
}

# Part of `rust_client`: runs the scenarios of tests/clients/python_js/behaviours with the Rust library.
rust_behaviours() {
    python3 -B tests/clients/python_js/cluster.py "$binaries/troupe" \
        "cargo test --workspace --test client -- --ignored behaviours::"
}

# Checks that `cargo run` and `cargo test -p PACKAGE` build every dependency with the same features as
# `cargo test --workspace`, so that nothing is compiled twice.
one_build() {
    local package
    features_of --workspace >"$scratch/workspace"
    features_of --edges no-dev >"$scratch/others"
    # The harness and the benchmark's application have no tests of their own.
    for package in $(cargo tree --locked --workspace --depth 0 --prefix none | cut -d ' ' -f 1 | grep -vxE 'troupe-(harness|bench-application)'); do
        features_of --package "$package"
    done >>"$scratch/others"
    ! sort -u "$scratch/others" | grep -vxFf "$scratch/workspace" \
        || fail "the crates above are built twice: in tests/support/features/Cargo.toml, request the features that \`cargo tree --workspace\` shows"
    cargo tree --locked --edges no-dev --no-default-features --features jemalloc --format '{f}' >"$scratch/packaged"
    ! grep -E 'portable|test-util' "$scratch/packaged" || fail "the packaged binaries have features of the tests"
}

features_of() { # CARGO-TREE-ARGUMENT...
    cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//'
}

# Installs the requirements of the tests with `#[ignore = "needs NEED"]`. Sets $skips to `--skip` arguments for the
# tests whose requirement cannot be met or is named by an argument, for the `long` tests, and for the test that
# `rust_behaviours` starts.
select_ignored() { # [NEED-TO-LEAVE-TO-LONG-CI [ANOTHER]]
    local need needs name names
    skips=()
    grep -rhA1 --include='*.rs' --exclude-dir={rare_faults,torture} '^ *#\[ignore = "\(needs\|long\)' actors client src tests \
        | awk -F '"' '/#\[ignore/ { need = $2 ~ /^long/ ? "long" : substr($2, 7) } sub(/.*fn /, "") { sub(/\(.*/, ""); print need ":" $0 }' >"$scratch/ignored"
    mapfile -t needs < <(cut -d: -f1 "$scratch/ignored" | sort -u)
    for need in "${needs[@]}"; do
        mapfile -t names < <(awk -F: -v need="$need" '$1 == need { print $2 }' "$scratch/ignored")
        if [[ $need != @("${1:-}"|"${2:-}"|long|cluster.py) ]]; then
            ! provide_need "$need" || continue
            skip "tests that need $need" "this machine cannot provide that, so ${#names[@]} tests do not run"
        fi
        for name in "${names[@]}"; do
            skips+=(--skip "$name")
        done
    done
}

# Installs or checks one requirement of ignored tests. It succeeds for an unknown requirement, so those tests run, and
# fail if the requirement is not met.
provide_need() { # NEED
    local kind
    case $1 in
        garage) provide_conda garage ;;
        jsonschema) provide_python blackbox && PATH=$(dirname "$python"):$PATH ;;
        converters) provide jq xz-utils zstd ;;
        libfaketime | tmux) provide "$1" ;;
        root) provide e2fsprogs && mkdir -p "$scratch/mount" && mkfs.ext4 -qF "$scratch/image" 8M >/dev/null &&
            mount -o loop "$scratch/image" "$scratch/mount" && umount "$scratch/mount" ;;
        FUSE) provide_need root && [ -w /dev/fuse ] && provide mergerfs exfat-fuse exfatprogs ntfs-3g ;;
        "XFS and Btrfs") provide_need root && provide xfsprogs btrfs-progs && for kind in xfs btrfs overlay; do
            grep -qw "$kind" /proc/filesystems || modprobe "$kind" || return
        done ;;
        Debian) [ -e /var/lib/dpkg/status ] ;;
        "ext4 or XFS") mkdir -p "$built" && [ -z "$(stat -f -c %T "$scratch" "$built" | grep -vxE 'ext2/ext3|xfs')" ] ;;
    esac
}
