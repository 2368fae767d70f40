# Other machines than Linux on amd64, as far as such a machine can check them. docs/how-to/install.md has the table.
# The tools and builds stay in target/cross, so only the first run compiles everything.
cross_folder=$(realpath -m "$built/cross")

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
