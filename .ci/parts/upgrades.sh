# Rolling upgrades under load: from this source to a next format version, and from the last release to this source.

upgrades() {
    local release
    provide iproute2 e2fsprogs || true # The torture suite names what it lacks.
    draw_seed TROUPE_TORTURE_SEED
    build_unoptimised "$scratch/next" 2 --features next-version
    release=$(sed '/^#/d' .ci/last-release)
    if [ -n "$release" ]; then
        git cat-file -e "$release^{commit}" 2>/dev/null || git fetch origin "$release"
        mkdir "$scratch/source"
        # With the commit's times on the files, cargo would reuse its build of an earlier release.
        git archive "$release" | tar -x --touch -C "$scratch/source"
        (cd "$scratch/source" && build_unoptimised "$scratch/release" 3)
    fi

    upgrade_under_load "$built/debug/troupe" "$scratch/next"
    ! grep 'the same format version' "$scratch/torture" || fail "the feature \`next-version\` added no format version"
    TROUPE_TORTURE_SCENARIOS=upgrade TROUPE_TORTURE_NEW_PROGRAM=$scratch/next cut_at_flushes "power cuts during an upgrade"
    if [ -n "$release" ]; then
        upgrade_under_load "$scratch/release" "$built/debug/troupe"
    else
        skip "the upgrade from the last release" ".ci/last-release names no commit"
    fi
}

# Builds the program of the current folder as a test does, so that it shares all dependencies with the tests. The number
# of codegen units keeps its own crates apart from those of other builds. The next `cargo test` puts its own program back.
build_unoptimised() { # FILE CODEGEN_UNITS CARGO_ARGUMENT...
    cargo tree --workspace --depth 0 --prefix none \
        | awk -v units="$2" 'NF { printf "[profile.test.package.%s]\nopt-level = 0\ncodegen-units = %d\n", $1, units }' >"$1.toml"
    cargo --config "$1.toml" test --workspace --locked --no-run --test tidy "${@:3}"
    mv "$built/debug/troupe" "$1"
}

upgrade_under_load() { # OLD_PROGRAM NEW_PROGRAM
    TROUPE_TORTURE_MODE=upgrade TROUPE_TEST_PROGRAM=$1 TROUPE_TORTURE_NEW_PROGRAM=$2 \
        run_torture "an upgrade under load" keeps_its_promises
}
