# Rolling upgrades under load: from this source to a next format version, and from the last release to this source.

upgrades() {
    local release next=$scratch/next/debug/troupe
    provide iproute2 e2fsprogs || true # The torture suite names what it lacks.
    draw_seed TROUPE_TORTURE_SEED
    program
    # It shares the tests' dependencies, and leaves their program in its place.
    CARGO_BUILD_BUILD_DIR=$built cargo build --bin troupe --features next-version --target-dir "$scratch/next"
    release=$(sed '/^#/d' .ci/last-release)
    if [ -n "$release" ]; then
        git cat-file -e "$release^{commit}" 2>/dev/null || git fetch origin "$release"
        mkdir "$scratch/source"
        # With the commit's times on the files, cargo would reuse its build of an earlier release.
        git archive "$release" | tar -x --touch -C "$scratch/source"
        (cd "$scratch/source" && cargo build --locked --bin troupe --target-dir "$built/last-release")
    fi

    upgrade_under_load "$programs/troupe" "$next"
    ! grep 'the same format version' "$scratch/torture" || fail "the feature \`next-version\` added no format version"
    TROUPE_TORTURE_SCENARIOS=upgrade TROUPE_TORTURE_NEW_PROGRAM=$next cut_at_flushes "power cuts during an upgrade"
    if [ -n "$release" ]; then
        upgrade_under_load "$built/last-release/debug/troupe" "$programs/troupe"
    else
        skip "the upgrade from the last release" ".ci/last-release names no commit"
    fi
}

upgrade_under_load() { # OLD_PROGRAM NEW_PROGRAM
    TROUPE_TORTURE_MODE=upgrade TROUPE_TEST_PROGRAM=$1 TROUPE_TORTURE_NEW_PROGRAM=$2 \
        run_torture "an upgrade under load" keeps_its_promises
}
