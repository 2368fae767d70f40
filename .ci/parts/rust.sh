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

lints() {
    cargo clippy --workspace --all-targets --all-features -- -D warnings
}

docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --all-features
}

# The tests and both programs. Always the whole workspace: a single package has other features, and is built again.
build() {
    cargo test --workspace --no-run
}

# The README's second command, to the letter.
tests() {
    local command="cargo test --workspace"
    grep -qxF "$command" README.md || fail "README.md does not hold the line \`$command\`"
    provide libfaketime || skip "the test of wrong clocks" "apt cannot install libfaketime"
    provide_conda garage || skip "backups to an S3 server, and importing and following Garage" "Garage cannot be installed from conda-forge"
    PROPTEST_RNG_SEED=1 $command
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
