# Functions that compile the binaries of a release. deploy/release.sh sources this file, and so does the long CI for its
# arm64 build.

# The oldest supported glibc, which is the version in Debian 10 and Red Hat Enterprise Linux 8.
glibc=2.28

# Prints the conda-forge packages that provide a C compiler and the oldest supported glibc.
c_compiler_packages() { # CONDA-PLATFORM
    printf '%s\n' "gcc_impl_$1 14.*" "sysroot_$1 $glibc.*"
}

# Removes the rpath option from conda-forge's compiler. The binaries would otherwise search the compiler's directory for
# libraries.
remove_library_path() { # CONDA-PREFIX
    find "$1/lib/gcc" -name specs -exec sed -i 's/%{!static:-rpath [^}]*}//' {} +
}

# Builds `troupe` and `k2v-cli` with jemalloc, and without the features that only tests use. jemalloc's page size is set
# in .cargo/config.toml.
build_binaries() { # TARGET PREFIX-OF-C-TOOLS RUSTFLAGS CARGO-ARGUMENT...
    build_portably "$@" --no-default-features --features jemalloc
}

# Runs `cargo build` for other machines than this one.
build_portably() { # TARGET PREFIX-OF-C-TOOLS RUSTFLAGS CARGO-ARGUMENT...
    local target=$1 gcc=$2
    # Replace the RUSTFLAGS of the build machine, which may target that machine's CPU. The C libraries are compiled with
    # the same hardening as Debian's packages.
    env RUSTFLAGS="--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo $3" \
        "CC_${target//-/_}=$gcc-gcc" "AR_${target//-/_}=$gcc-ar" \
        "CFLAGS_${target//-/_}=-fstack-protector-strong -D_FORTIFY_SOURCE=2" \
        cargo build --locked --target "$target" \
        --config "target.$target.linker='$gcc-gcc'" "${@:4}"
}

# Fails if a binary needs a glibc newer than $glibc or a library outside the base system, or if the C code was compiled
# without a stack protector.
check_portable() { # OBJDUMP BINARY...
    local headers newest
    headers=$("$1" --private-headers "${@:2}")
    newest=$({ grep -oP 'GLIBC_\K\S+' <<<"$headers" && echo "$glibc"; } | sort --version-sort | tail -1)
    [ "$newest" = "$glibc" ] || fail "the binaries need glibc $newest, and must run with $glibc"
    ! grep -E 'NEEDED|RPATH|RUNPATH' <<<"$headers" | grep -vE ' (lib(c|dl|gcc_s|m|pthread|rt|util)|ld-linux.*)\.so' \
        || fail "the binaries need the above, which other machines may lack"
    grep -q __stack_chk_fail <<<"$("$1" --dynamic-syms "${@:2}")" || fail "the C code was compiled without a stack protector"
}
