# Other machines than Linux on amd64, as far as such a machine can check them. docs/how-to/install.md has the table.
# The tools and builds stay in target/cross, so only the first run compiles everything.
cross_folder=$(realpath -m "$built/cross")

# The black-box tests of each call of K2V.
calls=(
    items:: poll_item:: insert_batch:: conditions:: transact:: idempotency_keys:: pipeline:: read_batch:: delete_batch:: take::
    poll_range:: index:: watch:: expiry:: signatures:: temporary_credentials:: revoke:: cors::
)

# The binaries for arm64 under QEMU: alone, in a cluster with this machine's, and on the same data folder.
arm64() {
    local name arm64_binaries
    provide_cross_toolchain "the binaries for arm64" || return 0
    provide_cross qemu "qemu-execve-aarch64 10.*" "sysroot_linux-aarch64 $glibc.*"
    # QEMU looks for libraries in one folder, and the compiler keeps this one elsewhere.
    cp "$cross"/lib/gcc/aarch64-conda-linux-gnu/*/libgcc_s.so.1 "$cross_folder/qemu/aarch64-conda-linux-gnu/sysroot/lib64"
    build_for_arm64

    # The processor is that of a Raspberry Pi 4, which lacks the instructions of later ones.
    for name in troupe k2v-cli; do
        printf '#!/bin/sh\nexec "%s" -cpu cortex-a72 -L "%s" "%s" "$@"\n' "$cross_folder/qemu/bin/qemu-execve-aarch64" \
            "$cross_folder/qemu/aarch64-conda-linux-gnu/sysroot" "$arm64_binaries/$name" >"$scratch/$name"
        chmod +x "$scratch/$name"
    done
    # QEMU has this machine's pages, so a jemalloc that would abort on larger ones shows only in its own report.
    _RJEM_MALLOC_CONF=stats_print:true "$scratch/troupe" --version 2>"$scratch/jemalloc"
    grep -x 'Page size: 65536' "$scratch/jemalloc" || fail "jemalloc lacks the page size that .cargo/config.toml sets"

    tests/platforms/first-steps.sh "$scratch"
    # Emulation is slow, so more threads would only wait.
    TROUPE_TEST_BINARY=$scratch/troupe cargo test --workspace --test blackbox -- --test-threads 4 "${calls[@]}"
    TROUPE_TEST_OTHER_ARCHITECTURE=$scratch/troupe cargo test --workspace --test rare_faults -- --ignored architectures::
}

# Part of `arm64`. Sets $arm64_binaries to the folder of both binaries.
build_for_arm64() {
    local target=aarch64-unknown-linux-gnu gcc=$cross/bin/aarch64-conda-linux-gnu
    arm64_binaries=$built/staging/arm64
    [ -z "${TROUPE_TEST_STAGED:-}" ] || [ ! -d "$arm64_binaries" ] || return 0

    skip "optimised binaries for arm64" "only \`deploy/release.sh binaries\` makes them: see TROUPE_TEST_STAGED"
    arm64_binaries=$cross_folder/build/$target/debug
    with_cross_toolchain build_binaries "$target" "$gcc" "" -Zbuild-std
    check_portable "$gcc-objdump" "$arm64_binaries"/{troupe,k2v-cli}
}

# That the workspace compiles for macOS, without warnings. Nothing is linked, because that needs Apple's SDK.
macos() {
    local target=aarch64-apple-darwin
    provide_cross_toolchain "the check for macOS" || return 0
    # The C code needs that SDK too. So the build scripts of ring and zstd are replaced, and LMDB is compiled for this machine.
    with_cross_toolchain env CRATE_CC_NO_DEFAULTS=1 "CC_${target//-/_}=cc" "AR_${target//-/_}=ar" \
        cargo check -Zbuild-std --locked --workspace --keep-going --target "$target" \
        --config "target.$target.ring_core_0_17_14_.rustc-cfg=[]" --config "target.$target.zstd.rustc-cfg=[]" \
        2>&1 | tee "$scratch/output"
    ! grep -q '^warning: .* generated [0-9]* warning' "$scratch/output" || fail "the build for macOS has the warnings above"
}

# The black-box tests on the code that macOS runs in place of Linux's own calls.
portable() {
    local folder=$scratch/portable/debug
    # It shares the tests' dependencies, and leaves their binary in its place.
    CARGO_BUILD_BUILD_DIR=$built cargo build --features portable --target-dir "$scratch/portable"
    tests/platforms/first-steps.sh "$folder" | tee "$scratch/output"
    grep -q 'runs the portable code' "$scratch/output" || fail "the feature \`portable\` did not select the portable code"
    # Only Linux can refuse a new client and still accept a handshake in progress, and only it tells what a process has read from
    # the disk. docs/how-to/install.md states both limits.
    TROUPE_TEST_BINARY=$folder/troupe cargo test --workspace --test blackbox -- \
        --skip who_connects_while_a_node_stops_is_served_or_refused --skip every_metric_that_the_dashboard_and_the_alerts_name_exists
}

# Sets $cross to the folder of conda-forge's Rust, with the source of its standard library, that library for Windows, and a C
# compiler for arm64. Returns 1 if this machine cannot use them.
provide_cross_toolchain() { # WHAT-IS-SKIPPED
    local version compiler
    if [ "$(uname -m)" != x86_64 ] || ! command -v micromamba >/dev/null; then
        skip "$1" "this needs x86-64 and micromamba"
        return 1
    fi

    source deploy/release/compile.sh
    cross=$cross_folder/toolchain
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    mapfile -t compiler < <(c_compiler_packages linux-aarch64)
    provide_cross toolchain {rust,rust-src,rust-std-x86_64-pc-windows-msvc}" $version.*" "${compiler[@]}"
    locked conda once cross-specs remove_library_path "$cross" || fail "the C compiler in $cross cannot be set up"
}

# Runs a command with that Rust. conda-forge lacks its standard library for most targets, so -Zbuild-std is allowed.
with_cross_toolchain() { # COMMAND...
    PATH=$cross/bin:$PATH RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$cross_folder/build "$@"
}

# Installs packages of conda-forge into target/cross/NAME, unless an earlier run has installed the same.
provide_cross() { # NAME PACKAGE...
    locked conda install_cross "$cross_folder/$1" "${@:2}" || fail "micromamba cannot install ${*:2}"
}

install_cross() { # FOLDER PACKAGE...
    [ "$(cat "$1/packages" 2>/dev/null)" != "${*:2}" ] || return 0
    rm -rf "$1"
    micromamba create --quiet --yes --prefix "$1" --channel conda-forge "${@:2}" && echo "${*:2}" >"$1/packages"
}
