# The checks, builds and tests of the Rust code.

tools() {
    provide build-essential curl python3-venv
    cargo fmt --version || rustup component add rustfmt
    cargo clippy --version || rustup component add clippy
}

formatting() {
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}

licences() {
    cargo metadata --format-version 1 --all-features --locked | python3 tests/licences/check.py deny.toml
}

# Known vulnerabilities of dependencies, where RustSec's database can be fetched.
advisories() {
    if ! GIT_TERMINAL_PROMPT=0 timeout 5 git ls-remote https://github.com/RustSec/advisory-db HEAD >/dev/null 2>&1; then
        skip "advisories" "git cannot reach RustSec's database from here"
        return
    fi
    provide_conda cargo-deny || cargo install --quiet --locked --debug --target-dir "$scratch" cargo-deny
    cargo deny --workspace --locked check advisories
}

# `--all-targets` leaves out the programs that run only by name.
lints() {
    cargo clippy --workspace --all-targets --all-features -- -D warnings
    cargo clippy --workspace --test torture --test long_tail --all-features -- -D warnings
}

docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --all-features
}

# The tests and both programs. Always the whole workspace: a single package has other features, and is built again.
build() {
    cargo test --workspace --no-run
}

# The README's second command, and with it the ignored tests whose needs this machine meets.
tests() {
    local command="cargo test --workspace" selection
    grep -qxF "$command" README.md || fail "README.md does not hold the line \`$command\`"
    select_ignored "a minute"
    PROPTEST_RNG_SEED=1 $command --no-fail-fast -- "${selection[@]}"
}

# Provides what the tests with `#[ignore = "needs NEED"]` need, and sets $selection to the arguments that run them.
select_ignored() { # [NEED-THAT-IS-LEFT-TO-THE-LONG-TIER]
    local need needs name names
    selection=(--include-ignored)
    grep -rhA1 --include='*.rs' --exclude-dir={long_tail,torture} '^ *#\[ignore = "needs ' actors client src tests \
        | awk -F '"' '/#\[ignore/ { need = substr($2, 7) } sub(/.*fn /, "") { sub(/\(.*/, ""); print need ":" $0 }' >"$scratch/ignored"
    mapfile -t needs < <(cut -d: -f1 "$scratch/ignored" | sort -u)
    for need in "${needs[@]}"; do
        mapfile -t names < <(awk -F: -v need="$need" '$1 == need { print $2 }' "$scratch/ignored")
        if [ "$need" != "${1:-}" ]; then
            ! provide_need "$need" || continue
            skip "tests that need $need" "${#names[@]}, because this machine cannot provide that"
        fi
        for name in "${names[@]}"; do
            selection+=(--skip "$name")
        done
    done
}

# The tests of any other need are run, and fail if it is not met.
provide_need() { # NEED
    case $1 in
        garage) provide_conda garage ;;
        libfaketime | tmux) provide "$1" ;;
        root) mkdir -p "$scratch/mount" && mount -t tmpfs tmpfs "$scratch/mount" && umount "$scratch/mount" ;;
        Debian) [ -e /var/lib/dpkg/status ] ;;
        "ext4 or XFS") mkdir -p "$built" && [ -z "$(stat -f -c %T "$scratch" "$built" | grep -vxE 'ext2/ext3|xfs')" ] ;;
    esac
}

# Both programs, with the features that users get and none of the tests.
plain_build() {
    cargo tree --edges normal,build,features >"$scratch/features"
    ! grep mutations "$scratch/features" || fail "the program is built with the simulator's feature \`mutations\`"
    ! cargo tree --edges normal --format '{f}' | grep next-version || fail "the program is built with the tests' feature \`next-version\`"
    reuse_allocator
    cargo build
}

# Makes other builds link the jemalloc of the test build, if there is one, instead of compiling it again. No test
# build may follow in the same part: it would see the variable, and start again from the allocator.
reuse_allocator() {
    local library
    library=$(ls -t "$built"/debug/build/tikv-jemalloc-sys-*/out/lib/libjemalloc_pic.a 2>/dev/null | head -1) || true
    [ -z "$library" ] || export JEMALLOC_OVERRIDE=$library
}
