# Long CI: the randomized and the slow parts.

# Runs the black-box and cluster tests with the time limits that the documentation guarantees, including the test that
# waits for a minute, and the tests of full and damaged disks on ext4, XFS and Btrfs. The machine must be otherwise idle.
timed() {
    binaries
    select_ignored
    TROUPE_TEST_TIMED=1 cargo test --workspace --no-fail-fast --test blackbox --test cluster \
        -- --include-ignored --test-threads 12 "${skips[@]}"
}

# Tests the session store for tower-sessions against three nodes, including the tests that ship with that crate.
tower_sessions() {
    local crate
    binaries
    cp Cargo.lock tests/clients/tower_sessions/suite.rs "$scratch"
    sed "s|\.\./\.\./\.\.|$root|" tests/clients/tower_sessions/Cargo.toml >"$scratch/Cargo.toml"
    cd "$scratch"
    crate=$(cargo metadata --format-version 1 | grep -o '[^"]*/tower-sessions-[0-9.]*/Cargo.toml')
    cp "$(dirname "$crate")/tests/common/mod.rs" upstream.rs
    export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
    cargo test --no-run
    python3 -B "$root/tests/clients/python_js/cluster.py" "$binaries/troupe" "cargo test"
}

# Runs in full the tests that `cargo test` only samples: every fixed seed, every interleaving, crashes, and damaged
# bytes.
simulator() {
    export TROUPE_TEST_WHOLE=1 PROPTEST_CASES=256
    "${searches[@]}" --test simulator --test exhaustive --test replicas --test crash --test faults -- --include-ignored --skip random_seeds
    cargo test --profile checked --package troupe-control --package troupe-membership --lib
}

# Applies tests/mutations/bugs.patch to a copy of the source, and checks that the randomized and exhaustive tests find
# its deliberate bugs.
mutations() {
    provide git python3
    mkdir "$scratch/source"
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x --touch -C "$scratch/source"
    cd "$scratch/source"
    git apply tests/mutations/bugs.patch
    # Use a separate target directory, because cargo would otherwise reuse the patched libraries in later builds.
    CARGO_TARGET_DIR=$built/mutations tests/mutations/run.py
}

# Runs the simulator, the property tests and the model test of the protocol with new seeds. Each prints how to replay a
# failure.
simulator_random() {
    draw_seed TROUPE_TEST_SEED
    export TROUPE_TEST_WHOLE=1 PROPTEST_CASES=256 PROPTEST_RNG_SEED=$TROUPE_TEST_SEED
    TROUPE_SIM_SECONDS=30 "${searches[@]}" --test simulator -- --include-ignored --nocapture random_seeds
    cargo test --workspace --exclude troupe-control --exclude troupe-membership --lib
    PROPTEST_CASES=2000 cargo test --package troupe-causality --lib
    PROPTEST_CASES=2000 cargo test --package troupe-store --lib journal::recovery
    PROPTEST_CASES=64 cargo test --workspace --test transport --test client
    binaries
    cargo test --workspace --test blackbox -- --include-ignored model:: pipeline::random
    # Run the behaviours of the Rust client again, with every call sent in a pipeline, even a single call.
    TROUPE_TEST_PIPELINED=1 rust_behaviours
}

searches=(cargo test --profile checked --package troupe-engine --package troupe-store)

conditions=(distant triangle thin-uplink slow-flush wrong-clock)

# Runs a cluster in network namespaces under random faults from a new seed. Then repeats the run under each of the
# permanent conditions in $conditions.
torture() {
    provide iproute2 e2fsprogs libfaketime || skip "clock jumps" "apt cannot install libfaketime"
    draw_seed TROUPE_TORTURE_SEED
    TROUPE_TORTURE_SECONDS=45 run_torture "the torture suite"
    local why
    while IFS= read -r why; do
        skip "a fault of the torture suite" "$why"
    done < <(sed -n 's/^not done: //p' "$scratch/torture")
    TROUPE_TORTURE_MODE=race TROUPE_TORTURE_SECONDS=20 run_torture "races under faults" keeps_its_guarantees
    TROUPE_TORTURE_MODE=backups TROUPE_TORTURE_SECONDS=45 run_torture "backups under faults" keeps_its_guarantees
    local condition
    for condition in "${conditions[@]}"; do
        TROUPE_TORTURE_CONDITION=$condition TROUPE_TORTURE_SECONDS=30 run_torture "faults under $condition" keeps_its_guarantees
    done
}

# Checks how soon another node takes over as leader, under each of $conditions. The machine must be otherwise idle.
takeovers() {
    local condition
    provide iproute2 e2fsprogs libfaketime || true # The torture suite reports missing tools itself.
    draw_seed TROUPE_TORTURE_SEED
    for condition in "${conditions[@]}"; do
        TROUPE_TORTURE_CONDITION=$condition TROUPE_TORTURE_MODE=takeover TROUPE_TEST_TIMED=1 \
            run_torture "takeovers under $condition" keeps_its_guarantees
    done
}

# Runs the torture suite. If the suite fails because this machine cannot run it, reports a skip instead of a failure.
run_torture() { # WHAT [FILTER]
    local why
    [ -n "${TROUPE_TEST_BINARY:-}" ] || binaries
    ! cargo test --workspace --test torture "${@:2}" -- --nocapture 2>&1 | tee "$scratch/torture" || return 0
    why=$(sed -n 's/^this machine cannot run the suite: //p' "$scratch/torture")
    [ -n "$why" ] && skip "$1" "$why"
}

# Tests rare faults, and faults that last for minutes. The tests `surge` and `new_users` use all CPUs, so each runs
# alone.
rare_faults() {
    local ignored=(--include-ignored)
    binaries
    if ! provide_machine; then
        skip "snapshots of a machine's memory" "they need x86-64, and QEMU, BusyBox and a kernel from apt"
        ignored=()
    fi
    cargo test --workspace --test rare_faults -- --nocapture --skip surge:: --skip new_users:: --skip architectures:: "${ignored[@]}"
    cargo test --workspace --test rare_faults -- --nocapture --test-threads 1 surge:: new_users::
}

fuzzing() {
    local file target
    # Build without optimisation, because the speed of the fuzz targets does not matter here.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 fuzz/build
    draw_seed TROUPE_FUZZ_SEED
    for file in fuzz/fuzz_targets/*.rs; do
        target=$(basename "$file" .rs)
        mkdir -p "fuzz/corpus/$target" "fuzz/seeds/$target" "fuzz/artifacts/$target"
        "$built/release/$target" "fuzz/corpus/$target" "fuzz/seeds/$target" -artifact_prefix="fuzz/artifacts/$target/" \
            -seed="$TROUPE_FUZZ_SEED" -max_total_time=5 -rss_limit_mb=1024 >"$scratch/fuzz" 2>&1 \
            || fail "fuzz target $target: $(tail -50 "$scratch/fuzz")"
        grep -q 'DONE .*cov: ' "$scratch/fuzz" || fail "fuzz target $target measured no coverage: $(tail "$scratch/fuzz")"
        echo "$target: $(grep '^Done' "$scratch/fuzz")"
    done
}

# Runs each documented benchmark once, at its smallest size. This only checks that the commands work, and the results
# are meaningless.
benchmarks() {
    local why
    local gateway=(cargo test --workspace --bench gateway -- --seconds 0.05 --rounds 1 --rest 0.1 --partitions 10 --no-disk-probe)
    binaries
    cargo test --workspace --no-run --bench gateway --bench committer --bench neighbours --bench scale
    cargo build --workspace --bin bench-application
    # The benchmark downloads etcd, NATS, Redis and PostgreSQL itself, with apt. Its section `features` creates a virtual
    # environment for Python.
    provide iproute2 python3-venv || true
    provide_conda garage || true
    # The current clients stand in for older clients. If they cannot be packaged here, the benchmark cannot package its
    # own clients either, and skips them.
    { provide nodejs npm && client/package.sh "$scratch/older" python javascript; } || true
    benches/report.py --smallest --binary "$binaries/troupe" --benchmarks "$built/debug" \
        --application "$built/debug/bench-application" --against-clients "$scratch/older" | tee "$scratch/report"
    while IFS= read -r why; do
        skip "the benchmark of ${why%%: *}" "${why#*: }"
    done < <(sed -n 's/^skipped: //p' "$scratch/report" | sort -u)
    # Run the benchmarks that the report does not include.
    "${gateway[@]}" --threads --items 1000 --deleted 1000 --claimed 100
    "${gateway[@]}" --cluster 3 --deleted 1000 --only replace,scatter,deletions
    "${gateway[@]}" --only cold,refill --span 0.1 --partition-items 1 --cold-items 2000 --refill-items 2000
    "${gateway[@]}" --only users --attack-percent 1 --span 0.1
    "${gateway[@]}" --only users --attack-percent 1 --span 0.1 --cluster 3 --attacks conditions
    "${gateway[@]}" --binary "$binaries/troupe" --against "$binaries/troupe" --stored 1000 --only random
    cargo test --workspace --bench committer -- --milliseconds 10
    cargo test --workspace --bench committer -- --milliseconds 10 --sizes 10000
    cargo test --workspace --bench committer -- --partitions 1000
    cargo test --workspace --bench neighbours -- --writes 20
}

# Exports a new random seed unless VARIABLE is already set, and adds the seed to the command that reruns a failed part.
draw_seed() { # VARIABLE
    export "$1=${!1:-$((RANDOM << 15 | RANDOM | 1))}"
    printf '%s ' "$1=${!1}" >>"$scratch/seeds"
    echo "seed: $1=${!1}"
}
