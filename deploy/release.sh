#!/usr/bin/env bash
# Builds the files of a release in target/artefacts, without publishing them. docs/how-to/install.md lists the files.
#
#   deploy/release.sh             runs `binaries`, then `packages`
#   deploy/release.sh binaries    compiles both binaries and the Python module into target/staging/amd64 or arm64
#   deploy/release.sh packages    builds all release files from the staged binaries, without compiling
#   deploy/release.sh STEP...     runs single steps of `packages` again, such as `debs checksums`
#
# The script runs on Debian or Ubuntu, and needs cargo, make, micromamba, buildah and mmdebstrap. It installs its other
# tools into target/staging/tools. After `rustup target add aarch64-unknown-linux-gnu`, it also builds for arm64.
#
# Profile-guided optimisation needs `rustup component add llvm-tools`. TROUPE_NO_PGO=1 builds without it.
#
# DEBFULLNAME and DEBEMAIL set the maintainer of the Debian package. TROUPE_SOURCE_URL is the base URL of the
# repository's files, which the book uses for links to the source.
set -euo pipefail
shopt -s inherit_errexit
cd -P "$(dirname "${BASH_SOURCE[0]}")/.."
umask 022

source deploy/release/compile.sh

declare -A cpu=([amd64]=x86_64 [arm64]=aarch64) conda_platform=([amd64]=linux-64 [arm64]=linux-aarch64)
package_steps=(inventory archives debs images chart clients book checksums)

built=$(realpath -m "${CARGO_TARGET_DIR:-target}")
staging=$built/staging out=$built/artefacts
version=$(sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p' Cargo.toml)
maintainer="${DEBFULLNAME:-The maintainers of Troupe}${DEBEMAIL:+ <$DEBEMAIL>}"
PATH=$staging/tools/bin:$PATH

main() {
    local step
    [ $# -gt 0 ] || { require buildah mmdebstrap && set -- binaries packages; }
    for step; do
        [[ " binaries packages ${package_steps[*]} " == *" $step "* ]] \
            || fail "there is no step \`$step\`. The steps are: binaries packages ${package_steps[*]}"
    done
    require cargo make micromamba dpkg
    host=$(dpkg --print-architecture)
    mapfile -t architectures < <(installed_architectures)
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    install_tools
    run "$@"
}

binaries() {
    local arch commit compiled gcc
    commit=$(current_commit)
    rm -rf "$staging"/{,python-}{amd64,arm64}
    for arch in "${architectures[@]}"; do
        if [ "$arch" = "$host" ] && [ -z "${TROUPE_NO_PGO:-}" ]; then
            install_profiler
            train
            compile "$arch" "-Cprofile-use=$staging/troupe.profdata"
        else
            echo "note: the binaries for $arch are built without profile-guided optimisation"
            compile "$arch"
        fi
        check_portable "$gcc-objdump" "$compiled"/{troupe,k2v-cli}
        install -D --strip --strip-program "$gcc-strip" -t "$staging/$arch" "$compiled"/{troupe,k2v-cli}
        compile_python_module "$arch"
    done
}

packages() {
    rm -rf "$out"
    run "${package_steps[@]}"
    echo "$("$staging/$host/troupe" --version) is in $out"
}

inventory() {
    python3 -B deploy/release/inventory.py "$version" "$out/troupe-$version.cdx.json" "$out/NOTICES.txt"
}

archives() {
    local arch name
    for arch in "${architectures[@]}"; do
        name=troupe-$version-linux-$arch
        install -D -t "$scratch/$name" "$staging/$arch"/*
        install -m 644 -t "$scratch/$name" deploy/troupe.{service,toml}
        write_share "$scratch/$name/share" site-functions
        compress "$name"
    done
}

debs() {
    local arch tree
    for arch in "${architectures[@]}"; do
        tree=$scratch/deb-$arch
        install -D -t "$tree/usr/bin" "$staging/$arch"/*
        install -D -m 644 -t "$tree/usr/share/troupe" deploy/troupe.toml
        install -d "$tree/lib/systemd/system"
        sed -n '/^\[Unit\]/,$ { s,/usr/local/bin/,/usr/bin/,; p }' deploy/troupe.service >"$tree/lib/systemd/system/troupe.service"
        write_share "$tree/usr/share" vendor-completions
        rm "$tree/usr/share/doc/troupe/LICENSE"
        install -m 644 -t "$tree/usr/share/doc/troupe" deploy/release/debian/copyright
        gzip -9n <CHANGELOG.md >"$tree/usr/share/doc/troupe/changelog.gz"
        install -D -t "$tree/DEBIAN" deploy/release/debian/{postinst,prerm,postrm}
        (cd "$tree" && find lib usr -type f -exec md5sum {} + >DEBIAN/md5sums)
        {
            cat deploy/release/debian/control
            printf '%s: %s\n' Version "${version/-/\~}" Architecture "$arch" Maintainer "$maintainer" \
                Depends "adduser, libc6 (>= $glibc), libgcc-s1 | libgcc1" Installed-Size "$(du -sk "$tree" | cut -f1)"
        } >"$tree/DEBIAN/control"
        # Compress with gzip, because Debian 11 cannot unpack zstd, which is Ubuntu's default.
        dpkg-deb --build --root-owner-group -Zgzip "$tree" "$out/troupe_${version}_$arch.deb"
    done
}

# Builds the container images from the last stage of deploy/Dockerfile, on a base of a few Debian packages. That stage
# runs no binary, so any machine can build the image for any architecture.
images() {
    local arch context buildah=(buildah --root "$scratch/storage" --runroot "$scratch/run" --storage-driver vfs)
    require buildah mmdebstrap
    for arch in "${architectures[@]}"; do
        context=$scratch/image-$arch
        install -D -t "$context/out/bin" "$staging/$arch"/* deploy/image-bin/*
        install -m 644 deploy/image.toml "$context/out/troupe.toml"
        install -D -m 644 -t "$context/doc" LICENSE "$out/NOTICES.txt"
        # Use Mozilla's CA certificates, because the build machine's own bundle may contain private CAs.
        install -D -m 644 "$staging/tools/ssl/cacert.pem" "$context/etc/ssl/certs/ca-certificates.crt"
        mkdir "$context/out/empty"
        deploy/release/image-base.sh "$arch" >"$context/base.tar"
        {
            printf 'FROM scratch\nADD base.tar /\n'
            sed -e '1,/^FROM .*RUNTIME_IMAGE/d' -e 's/^COPY --from=build /COPY /' deploy/Dockerfile
            echo "COPY doc /usr/share/doc/troupe"
            echo "LABEL org.opencontainers.image.version=$version org.opencontainers.image.revision=$(staged_commit)"
        } >"$context/Dockerfile"
        "${buildah[@]}" build --quiet --format docker --isolation chroot --platform "linux/$arch" \
            --tag "docker-archive:$context.tar:troupe:$version" "$context"
        gzip -n <"$context.tar" >"$out/troupe-$version-image-$arch.tar.gz"
    done
}

chart() {
    helm package deploy/kubernetes --version "$version" --app-version "$version" --destination "$out"
}

clients() {
    local arch file
    # For pip, the value 0 disables build isolation. pip then uses the hatchling that `install_tools` has installed.
    PIP_NO_BUILD_ISOLATION=0 client/package.sh "$out"
    for arch in "${architectures[@]}"; do
        TROUPE_K2V_NATIVE=$staging/python-$arch/native.so TROUPE_K2V_PLATFORM=manylinux_${glibc/./_}_${cpu[$arch]} \
            PIP_NO_BUILD_ISOLATION=0 client/package.sh "$out" python
    done
    for file in "troupe_k2v-$version-py3-none-any.whl" "troupe-k2v-$version.tgz" "troupe-k2v-$version.crate"; do
        [ -e "$out/$file" ] || fail "$file was not made: give each client the version of Cargo.toml"
    done
}

book() {
    TROUPE_SOURCE_URL=${TROUPE_SOURCE_URL:-} mdbook build docs --dest-dir "$scratch/troupe-$version-book"
    compress "troupe-$version-book"
}

checksums() {
    (cd "$out" && rm -f SHA256SUMS && sha256sum -- * >"$scratch/SHA256SUMS" && mv "$scratch/SHA256SUMS" .)
}

run() { # STEP...
    local step
    for step; do
        echo "--- $step"
        [ "$step" = binaries ] || [ -d "$staging/$host" ] || fail "no binaries are staged: run \`deploy/release.sh binaries\`"
        mkdir -p "$out"
        "$step"
    done
}

# Compiles the binaries for one architecture, as part of `binaries`. Sets $compiled to the directory of the binaries,
# and $gcc to the path prefix of the C toolchain.
compile() { # ARCHITECTURE [RUSTFLAG...]
    local target=${cpu[$1]}-unknown-linux-gnu
    compiled=$built/$target/dist gcc=$staging/tools/bin/${cpu[$1]}-conda-linux-gnu
    TROUPE_COMMIT=$commit build_binaries "$target" "$gcc" "${*:2}" --profile dist
    [ "$(current_commit)" = "$commit" ] || fail "the source changed during the build of $commit: start again"
}

# Compiles and stages the native module of the Python client, as part of `binaries`, with the C toolchain $gcc.
compile_python_module() { # ARCHITECTURE
    local target=${cpu[$1]}-unknown-linux-gnu
    (cd client/bindings && build_portably "$target" "$gcc" "" --release --package troupe-local-copy-python --target-dir "$built")
    install -D "$built/$target/release/libtroupe_k2v_native.so" "$staging/python-$1/native.so"
    check_portable "$gcc-objdump" "$staging/python-$1/native.so"
}

# Records the profile for profile-guided optimisation by running the benchmark, as part of `binaries`. Code that the
# benchmark does not run is optimised for size. The benchmark therefore runs the common calls on one node and on three,
# and also refills a node and makes backups.
train() {
    compile "$host" -Cprofile-generate
    rm -rf "$staging/counts"
    LLVM_PROFILE_FILE=$staging/counts/%m.profraw cargo test --profile checked --locked --bench gateway -- \
        --binary "$compiled/troupe" --no-disk-probe --cluster 3 --pipelines 32 \
        --only read,insert,create,set,random,batch,scatter,range,poll-item,poll-range,counter,queue,refill,backup \
        --seconds 0.5 --rounds 1 --partitions 200 --claimed 1000 --span 1 --rest 1 \
        --refill-items 20000 --backup-items 20000 --partition-items 100 >/dev/null
    "$profdata" merge --output "$staging/troupe.profdata" "$staging"/counts/*.profraw
}

# Sets $profdata to an llvm-profdata for Rust's version of LLVM, from rustup or else from conda-forge. Ends the script
# if there is none, or if the Rust toolchain lacks the profiler runtime.
install_profiler() {
    local llvm libraries advice="Set TROUPE_NO_PGO=1 to build slower binaries without profile-guided optimisation."
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    libraries=$(rustc --print target-libdir)
    compgen -G "$libraries/libprofiler_builtins-*" >/dev/null || fail "this Rust has no profiler runtime. $advice"

    profdata=$libraries/../bin/llvm-profdata
    [ ! -x "$profdata" ] || return 0
    profdata=$staging/llvm/bin/llvm-profdata
    compgen -G "$staging/llvm/conda-meta/llvm-tools-$llvm.*" >/dev/null \
        || micromamba create --quiet --yes --prefix "$staging/llvm" --channel conda-forge "llvm-tools=$llvm" \
        || fail "the tools of LLVM $llvm are missing: run \`rustup component add llvm-tools\`. $advice"
}

# Prints the architectures for which Rust's standard library is installed, with the host's architecture last.
installed_architectures() {
    local arch
    for arch in "${!cpu[@]}"; do
        if [ "$arch" != "$host" ] && [ -d "$(rustc --print target-libdir --target "${cpu[$arch]}-unknown-linux-gnu")" ]; then
            echo "$arch"
        fi
    done
    echo "$host"
}

install_tools() {
    local arch
    cp deploy/release/tools.yml "$scratch"
    for arch in "${architectures[@]}"; do
        c_compiler_packages "${conda_platform[$arch]}" | sed 's/^/  - /'
    done >>"$scratch/tools.yml"
    ! cmp --silent "$scratch/tools.yml" "$staging/tools/tools.yml" || return 0
    rm -rf "$staging/tools"
    micromamba create --quiet --yes --prefix "$staging/tools" --file "$scratch/tools.yml"
    remove_library_path "$staging/tools"
    cp "$scratch/tools.yml" "$staging/tools"
}

current_commit() {
    # If the source has no .git, git might report the commit of an unrelated repository in a parent directory.
    [ -e .git ] || { echo unknown && return; }
    local commit changes
    commit=$(git rev-parse --short=12 HEAD)
    changes=$(git status --porcelain --untracked-files=normal)
    echo "$commit${changes:+-modified}"
}

staged_commit() {
    "$staging/$host/troupe" --version | sed -n 's/.*(commit \(.*\))/\1/p'
}

# Installs the man pages, shell completions, licences, and the files that the guides use. The second argument is needed
# because zsh's directory for completions has different names under /usr and under /usr/local.
write_share() { # FOLDER ZSH-FOLDER
    local name binary file
    install -D -m 644 -t "$1/doc/troupe" LICENSE "$out/NOTICES.txt"
    # These files keep the relative paths that the guides use. The `build` sections are removed from the compose files,
    # because building needs the source.
    for file in deploy/{docker-compose*.yml,garage.toml,prometheus/*,grafana/*} examples/shell/*.sh; do
        install -D -m 644 "$file" "$1/troupe/$file"
    done
    install -t "$1/troupe/deploy" deploy/{rolling-up,start-backups}.sh
    sed -i '/^ *build:$/,/^ *dockerfile:/d' "$1"/troupe/deploy/*.yml
    mkdir -p "$1"/{man/man1,bash-completion/completions,fish/vendor_completions.d,"zsh/$2"}
    for name in troupe k2v-cli; do
        binary=$staging/$host/$name
        "$binary" man "$1/man/man1" >/dev/null
        "$binary" completions bash >"$1/bash-completion/completions/$name"
        "$binary" completions fish >"$1/fish/vendor_completions.d/$name.fish"
        "$binary" completions zsh >"$1/zsh/$2/_$name"
    done
    chmod 644 "$1"/man/man1/*
    gzip -9n "$1"/man/man1/*
}

compress() { # FOLDER-IN-SCRATCH
    tar --directory "$scratch" --owner root --group root --sort name --create --gzip --file "$out/$1.tar.gz" "$1"
}

require() { # BINARY...
    local name
    for name; do
        command -v "$name" >/dev/null || fail "\`$name\` is missing: install it, and start again"
    done
}

fail() { # WHY
    echo "error: $1" >&2
    exit 1
}

main "$@"
