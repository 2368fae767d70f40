# Tests rolling upgrades under load: from this source to a patched build with the next format version, and from the last
# release to this source.

upgrades() {
    local release next=$built/next-version/debug/troupe
    provide iproute2 e2fsprogs || true # The torture suite reports missing tools itself.
    draw_seed TROUPE_TORTURE_SEED
    binaries
    build_next_version
    release=$(sed '/^#/d' .ci/last-release)
    if [ -n "$release" ]; then
        git cat-file -e "$release^{commit}" 2>/dev/null || git fetch origin "$release"
        mkdir "$scratch/source"
        # Touch the files, because with the commit's timestamps cargo would reuse its build of an earlier release.
        git archive "$release" | tar -x --touch -C "$scratch/source"
        (cd "$scratch/source" && cargo build --locked --bin troupe --target-dir "$built/last-release")
    fi

    upgrade_under_load rehearsal "$binaries/troupe" "$next"
    TROUPE_TORTURE_SCENARIOS=upgrade TROUPE_TORTURE_NEW_BINARY=$next cut_at_flushes "power cuts during an upgrade"
    if [ -n "$release" ]; then
        upgrade_under_load upgrade "$built/last-release/debug/troupe" "$binaries/troupe"
    else
        skip "the upgrade from the last release" ".ci/last-release names no commit"
    fi
}

# Builds a copy of the source with next_version.patch applied. It uses a separate target directory, because cargo would
# otherwise reuse the patched libraries in later builds.
build_next_version() (
    mkdir "$scratch/next"
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x --touch -C "$scratch/next"
    cd "$scratch/next"
    git apply tests/torture/upgrade/next_version.patch
    export CARGO_TARGET_DIR=$built/next-version
    cargo build --locked --bin troupe
    # Check that the patch changes neither the encoding nor the hashes of existing values.
    cargo test --locked --package troupe-causality --lib never_change
)

upgrade_under_load() { # MODE OLD_BINARY NEW_BINARY
    TROUPE_TORTURE_MODE=$1 TROUPE_TEST_BINARY=$2 TROUPE_TORTURE_NEW_BINARY=$3 \
        run_torture "an upgrade under load" keeps_its_guarantees
}
