# Checks platforms other than Linux on amd64, as far as that is possible from Linux on amd64. docs/how-to/install.md
# lists the platforms. The tools and builds are kept in target/cross, so only the first run compiles everything.
cross_folder=$(realpath -m "$built/cross")

# The version of Rust for these checks, which need conda-forge's package of the standard library's source. That package
# could not be installed for the `rust-version` of Cargo.toml. Raise this version when a newer package is available.
cross_rust=1.96
# The library features that the workspace uses, and that are still unstable in $cross_rust.
cross_features=result_option_map_or_default

# The modules of tests/blackbox that test the individual K2V calls.
calls=(
    items:: poll_item:: insert_batch:: conditions:: transact:: idempotency_keys:: pipeline:: read_batch:: delete_batch:: take::
    poll_range:: index:: watch:: expiry:: signatures:: temporary_credentials:: revoke:: cors::
)

# Tests the arm64 binaries under QEMU: as a single node, in a cluster with amd64 nodes, and on a data directory that an
# amd64 node has used.
arm64() {
    local name arm64_binaries
    provide_cross_toolchain "the binaries for arm64" || return 0
    provide_cross qemu "qemu-execve-aarch64 10.*" "sysroot_linux-aarch64 $glibc.*"
    # QEMU looks for libraries only in its sysroot, but the compiler installs libgcc_s elsewhere.
    cp "$cross"/lib/gcc/aarch64-conda-linux-gnu/*/libgcc_s.so.1 "$cross_folder/qemu/aarch64-conda-linux-gnu/sysroot/lib64"
    build_for_arm64

    # Emulate the CPU of a Raspberry Pi 4, which lacks the instructions of newer CPUs.
    for name in troupe k2v-cli; do
        printf '#!/bin/sh\nexec "%s" -cpu cortex-a72 -L "%s" "%s" "$@"\n' "$cross_folder/qemu/bin/qemu-execve-aarch64" \
            "$cross_folder/qemu/aarch64-conda-linux-gnu/sysroot" "$arm64_binaries/$name" >"$scratch/$name"
        chmod +x "$scratch/$name"
    done
    # jemalloc aborts if the system's pages are larger than it was built for. QEMU uses the host's page size and would
    # not trigger that, so check jemalloc's own report.
    _RJEM_MALLOC_CONF=stats_print:true "$scratch/troupe" --version 2>"$scratch/jemalloc"
    grep -x 'Page size: 65536' "$scratch/jemalloc" || fail "jemalloc lacks the page size that .cargo/config.toml sets"

    tests/platforms/first-steps.sh "$scratch"
    # Emulation is slow, so more threads would only wait.
    TROUPE_TEST_BINARY=$scratch/troupe cargo test --workspace --test blackbox -- --test-threads 4 "${calls[@]}"
    TROUPE_TEST_OTHER_ARCHITECTURE=$scratch/troupe cargo test --workspace --test rare_faults -- --ignored architectures::
}

# Part of `arm64`: builds both binaries unless staged binaries exist, and sets $arm64_binaries to their directory.
build_for_arm64() {
    local target=aarch64-unknown-linux-gnu gcc=$cross/bin/aarch64-conda-linux-gnu
    arm64_binaries=$built/staging/arm64
    [ -z "${TROUPE_TEST_STAGED:-}" ] || [ ! -d "$arm64_binaries" ] || return 0

    skip "optimised binaries for arm64" "only \`deploy/release.sh binaries\` makes them: see TROUPE_TEST_STAGED"
    arm64_binaries=$cross_folder/build/$target/debug
    with_cross_toolchain build_binaries "$target" "$gcc" "" -Zbuild-std --ignore-rust-version
    check_portable "$gcc-objdump" "$arm64_binaries"/{troupe,k2v-cli}
}

# Checks that the workspace compiles for macOS without warnings. Nothing is linked, because linking needs Apple's SDK.
macos() {
    local target=aarch64-apple-darwin
    provide_cross_toolchain "the check for macOS" || return 0
    # The C code needs Apple's SDK too, so the build scripts of ring and zstd are overridden, and LMDB is compiled for
    # the host.
    with_cross_toolchain env CRATE_CC_NO_DEFAULTS=1 "CC_${target//-/_}=cc" "AR_${target//-/_}=ar" \
        cargo check -Zbuild-std --ignore-rust-version --locked --workspace --keep-going --target "$target" \
        --config "target.$target.ring_core_0_17_14_.rustc-cfg=[]" --config "target.$target.zstd.rustc-cfg=[]" \
        2>&1 | tee "$scratch/output"
    ! grep -q '^warning: .* generated [0-9]* warning' "$scratch/output" || fail "the build for macOS has the warnings above"
}

# Runs the black-box tests on Linux with the portable code that macOS uses instead of Linux-specific system calls.
portable() {
    local folder=$scratch/portable/debug
    # This build reuses the dependencies of the tests, but does not overwrite the binary that the tests use.
    CARGO_BUILD_BUILD_DIR=$built cargo build --features portable --target-dir "$scratch/portable"
    tests/platforms/first-steps.sh "$folder" | tee "$scratch/output"
    grep -q 'runs the portable code' "$scratch/output" || fail "the feature \`portable\` did not select the portable code"
    # Two tests are skipped: only Linux can reject new connections while it completes a handshake in progress, and only
    # Linux reports how much a process has read from disk. docs/how-to/install.md documents both limitations.
    TROUPE_TEST_BINARY=$folder/troupe cargo test --workspace --test blackbox -- \
        --skip who_connects_while_a_node_stops_is_served_or_refused --skip every_metric_that_the_dashboard_and_the_alerts_name_exists
}

# Installs conda-forge's Rust, the source of its standard library, the compiled standard library for Windows, and a C
# compiler for arm64. Sets $cross to their directory. Returns 1 if this machine cannot use them.
provide_cross_toolchain() { # WHAT-IS-SKIPPED
    local compiler
    if [ "$(uname -m)" != x86_64 ] || ! command -v micromamba >/dev/null; then
        skip "$1" "this needs x86-64 and micromamba"
        return 1
    fi

    source deploy/release/compile.sh
    cross=$cross_folder/toolchain
    mapfile -t compiler < <(c_compiler_packages linux-aarch64)
    provide_cross toolchain {rust,rust-src,rust-std-x86_64-pc-windows-msvc}" $cross_rust.*" "${compiler[@]}"
    locked conda once cross-specs remove_library_path "$cross" || fail "the C compiler in $cross cannot be set up"
    locked conda once cross-wrapper write_cross_wrapper
}

# Writes the wrapper of rustc that enables $cross_features in the crates of the workspace.
write_cross_wrapper() {
    skip "the checks of other platforms with the required Rust" "they use Rust $cross_rust from conda-forge"
    printf '#!/bin/sh\nexec "$@" "-Zcrate-attr=feature(%s)" -Aunused-features\n' "$cross_features" >"$cross_folder/wrapper"
    chmod +x "$cross_folder/wrapper"
}

# Runs a command with the Rust toolchain in $cross. It enables -Zbuild-std, because conda-forge has no compiled standard
# library for most targets.
with_cross_toolchain() { # COMMAND...
    PATH=$cross/bin:$PATH RUSTC_BOOTSTRAP=1 RUSTC_WORKSPACE_WRAPPER=$cross_folder/wrapper \
        CARGO_TARGET_DIR=$cross_folder/build "$@"
}

# Installs conda-forge packages into target/cross/NAME, unless an earlier run has installed the same packages there.
provide_cross() { # NAME PACKAGE...
    locked conda install_cross "$cross_folder/$1" "${@:2}" || fail "micromamba cannot install ${*:2}"
}

install_cross() { # FOLDER PACKAGE...
    [ "$(cat "$1/packages" 2>/dev/null)" != "${*:2}" ] || return 0
    rm -rf "$1"
    micromamba create --quiet --yes --prefix "$1" --channel conda-forge "${@:2}" && echo "${*:2}" >"$1/packages"
}
