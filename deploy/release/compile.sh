# How the binaries of a release are compiled. deploy/release.sh sources this file, and so does the long tier for its arm64 build.

# That of Debian 10 and Red Hat Enterprise Linux 8.
glibc=2.28

# Prints conda-forge's packages with a C compiler and the old glibc.
c_compiler_packages() { # CONDA-PLATFORM
    printf '%s\n' "gcc_impl_$1 14.*" "sysroot_$1 $glibc.*"
}

# conda-forge's compiler would make the binaries search its own folder for libraries.
remove_library_path() { # CONDA-PREFIX
    find "$1/lib/gcc" -name specs -exec sed -i 's/%{!static:-rpath [^}]*}//' {} +
}

# Builds both binaries with jemalloc, and without the features of the tests. jemalloc's page size is set in .cargo/config.toml.
build_binaries() { # TARGET PREFIX-OF-C-TOOLS RUSTFLAGS CARGO-ARGUMENT...
    local target=$1 gcc=$2
    # Our RUSTFLAGS replace the builder's, which may select its own processor. The C libraries are hardened as Debian's are.
    env RUSTFLAGS="--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo $3" \
        "CC_${target//-/_}=$gcc-gcc" "AR_${target//-/_}=$gcc-ar" \
        "CFLAGS_${target//-/_}=-fstack-protector-strong -D_FORTIFY_SOURCE=2" \
        cargo build --locked --no-default-features --features jemalloc --target "$target" \
        --config "target.$target.linker='$gcc-gcc'" "${@:4}"
}

# Fails if a binary needs more than the libraries of a distribution with glibc $glibc, or if their C code is not hardened.
check_portable() { # OBJDUMP BINARY...
    local headers newest
    headers=$("$1" --private-headers "${@:2}")
    newest=$({ grep -oP 'GLIBC_\K\S+' <<<"$headers" && echo "$glibc"; } | sort --version-sort | tail -1)
    [ "$newest" = "$glibc" ] || fail "the binaries need glibc $newest, and must run with $glibc"
    ! grep -E 'NEEDED|RPATH|RUNPATH' <<<"$headers" | grep -vE ' (lib(c|dl|gcc_s|m|pthread|rt|util)|ld-linux.*)\.so' \
        || fail "the binaries need the above, which other machines may lack"
    grep -q __stack_chk_fail <<<"$("$1" --dynamic-syms "${@:2}")" || fail "the C code was compiled without a stack protector"
}
