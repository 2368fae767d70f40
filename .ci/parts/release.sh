# Installs and uses the files that deploy/release.sh makes, as a user would. By default they contain the binaries of the
# part `binaries`, and are kept in target/trial/artefacts. With TROUPE_TEST_STAGED=1, they are the real release files in
# target/artefacts.

release() {
    provide_release "the files of a release" || return 0
    check_documents
    check_lints
    tests/deploy/containers/package.sh "$artefacts"
    tests/deploy/containers/archive.sh "$artefacts" "$release_folder/staging/tools"
}

# Part of `release`: checks the licence notices, the SBOM and the book.
check_documents() {
    local name
    for name in "OpenLDAP Public License" jemalloc/COPYING zstd/LICENSE addr2line; do
        grep -q "$name" "$artefacts/NOTICES.txt" || fail "the notices lack $name"
    done
    for name in OLDAP-2.8 SHA-256; do
        grep -q "$name" "$artefacts"/*.cdx.json || fail "the SBOM lacks $name"
    done
    tar --directory "$scratch" -xf "$artefacts"/*-book.tar.gz
    grep -q 'id="moving-data"' "$scratch"/*-book/how-to/k2v-cli.html || fail "the book lacks the guides of the clients"
    ! grep -rl 'href="file:' "$scratch"/*-book || fail "these pages link to the builder's disk"
    if ! provide_conda syft || ! provide_conda lychee; then
        skip "reading the SBOM and the book" "micromamba cannot install syft and lychee"
        return
    fi
    lychee --offline --no-progress --root-dir "$scratch"/*-book "$scratch/*-book/**/*.html"
    SYFT_CHECK_FOR_APP_UPDATE=false syft convert --quiet "$artefacts"/*.cdx.json --output purls >"$scratch/crates"
    for name in actix-web gimli indicatif lmdb-master-sys; do
        grep -q "^pkg:cargo/$name@" "$scratch/crates" || fail "the SBOM lacks $name"
    done
    ! grep -E '/(proptest|windows-sys)@' "$scratch/crates" || fail "the SBOM names crates that are not in the binaries"
}

# Part of `release`: lints the Debian package, the Helm chart and the workflows.
check_lints() {
    if ! provide lintian || ! provide_conda actionlint; then
        skip "lintian and actionlint" "they cannot be installed here"
        return
    fi
    # Without DEBEMAIL, the maintainer has no address.
    lintian --allow-root --fail-on error --suppress-tags malformed-contact "$artefacts"/*.deb
    "$release_folder/staging/tools/bin/helm" lint --strict --set image.repository=troupe "$artefacts"/troupe-[0-9]*.tgz
    actionlint .{github,forgejo}/workflows/*.yml
}

# Tests the release's container image, alone and with its compose files, and the Debian package's unit under a real
# systemd.
containers() {
    provide_release "the compose files and the unit" || return 0
    tests/deploy/containers/systemd.sh "$artefacts"
    if ! provide_compose || ! provide age; then
        skip "the compose files" "micromamba cannot install docker compose, or apt cannot install age"
        return
    fi
    load_image
    tests/deploy/containers/image.sh
    tar --directory "$scratch" -xf "$artefacts"/*-linux-"$(dpkg --print-architecture)".tar.gz
    tests/deploy/containers/compose.sh "$scratch"/troupe-*/share/troupe
    TROUPE_TEST_CARGO_BENCH="test --workspace" tests/deploy/containers/compose.sh --bench \
        --no-disk-probe --seconds 0.05 --rounds 1 --partitions 10 --only read,insert
    notes_in_containers
}

# Tests the Helm chart against a real Kubernetes API server.
chart() {
    provide_release "the Helm chart" || return 0
    if ! provide_conda kube-apiserver kubernetes-server || ! provide_conda kubectl kubernetes-client \
        || ! provide_conda helm kubernetes-helm || ! provide_conda etcd; then
        skip "the Helm chart" "micromamba cannot install Kubernetes, helm and etcd"
        return
    fi
    load_image
    tests/deploy/kubernetes/chart.sh "$artefacts"
}

load_image() {
    tests/deploy/containers/documented.sh image | (cd "$artefacts" && bash -e)
}

# Builds the release files, and sets $artefacts to their directory. Returns 1 if this machine cannot build them.
provide_release() { # WHAT-IS-SKIPPED
    if ! docker info >/dev/null 2>&1 || ! command -v micromamba >/dev/null || ! provide buildah mmdebstrap; then
        skip "$1" "this needs a container engine, micromamba, buildah and mmdebstrap"
        return 1
    fi
    binaries || fail "the binaries do not build"
    release_folder=$built
    if [ -z "${TROUPE_TEST_STAGED:-}" ]; then
        if dpkg --compare-versions "$(getconf GNU_LIBC_VERSION | cut -d ' ' -f 2)" gt 2.36; then
            skip "$1" "this machine's binaries do not run on Debian 12: run \`deploy/release.sh binaries\`, and set TROUPE_TEST_STAGED=1"
            return 1
        fi
        release_folder=$built/trial
        export TROUPE_TEST_DEBIAN=bookworm
        once stage stage_binaries || fail "the binaries cannot be staged"
    fi
    artefacts=$release_folder/artefacts
    CARGO_TARGET_DIR=$release_folder once packages deploy/release.sh packages || fail "\`deploy/release.sh packages\` failed"
}

stage_binaries() {
    skip "Debian 11 and glibc 2.28" "only the binaries of \`deploy/release.sh\` run there: see TROUPE_TEST_STAGED"
    install -D --strip -t "$release_folder/staging/$(dpkg --print-architecture)" "$binaries"/{troupe,k2v-cli} \
        && python_module \
        && install -D --strip "$python_module" "$release_folder/staging/python-$(dpkg --print-architecture)/native.so"
}
