# Checks the README and the book, and runs their examples against a node.

# Checks the book: that its plot is up to date, that its table of contents is complete, and that the links and anchors
# in mdBook's output work.
book() {
    local page
    python3 -B docs/images/throughput.py | cmp - docs/images/throughput.svg \
        || fail "the plot is out of date: run \`python3 -B docs/images/throughput.py >docs/images/throughput.svg\`"
    for page in $(find docs -name '*.md' ! -name SUMMARY.md -printf '%P\n'); do
        grep -qF "($page)" docs/SUMMARY.md || fail "docs/SUMMARY.md does not list $page"
    done
    if ! provide_conda mdbook || ! provide_conda lychee; then
        skip "building the book and checking its links" "micromamba is missing or cannot install mdbook and lychee"
        return
    fi
    mdbook build docs --dest-dir "$scratch/book"
    lychee --offline --include-fragments --no-progress --root-dir "$scratch/book" "$scratch/book/**/*.html"
}

# Runs the README's first command in an empty directory, as a new user would. Then runs the examples of the README and
# of other pages against that node.
doc_examples() {
    local command="cargo run -- dev" folder=$scratch/folder
    grep -qxF "$command" README.md || fail "README.md does not contain the line \`$command\`"
    cargo build
    # `cargo run` replaces itself with the node, so the process id is that of the node.
    start_node "$folder" ${command/ -- / --quiet --manifest-path "$root/Cargo.toml" -- }
    cat "$node_output"
    (
        eval "$(grep '^export ' "$node_output")"
        try_examples README.md
        use_endpoint_list
        cd "$folder"
        PATH=$built/debug:$PATH
        # `k2v-cli` stores its profiles in this directory.
        export XDG_CONFIG_HOME=$folder/config
        try_examples client/cli/README.md
        try_examples client/rust/README.md rust run_rust client/rust/README.md
        try_examples docs/how-to/import-export.md
        try_examples docs/reference/k2v-api.md
        export TROUPE_METADATA_DIR=$folder/troupe-dev
        try_examples docs/reference/admin-api.md
        try_examples docs/how-to/keys.md
        try_examples docs/how-to/many-users.md
        try_examples docs/reference/metrics.md
    )
    stop_node
}

# Tests third-party SigV4 signers in other languages, and the examples of docs/how-to/clients.md that use them.
signers() {
    local folder=$scratch/signers scripts=$root/tests/clients/signers
    binaries
    start_node "$folder" "$binaries/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    use_endpoint_list
    cd "$folder"
    try_examples docs/how-to/clients.md
    try_examples docs/how-to/clients.md rust run_rust docs/how-to/clients.md
    if provide_python clients/signers; then
        "$python" -B "$scripts/with_botocore.py"
        "$python" -B "$scripts/with_requests_aws4auth.py"
        try_examples docs/how-to/clients.md python "$python"
    else
        skip "botocore and requests-aws4auth" "pip cannot install them here"
    fi
    if provide nodejs node-aws4; then
        node "$scripts/with_aws4.js"
        try_examples docs/how-to/clients.md js node
    else
        skip "JavaScript's aws4" "there is no node with the package aws4, and apt cannot install them"
    fi
    stop_node
}

# Runs each fixture of examples/fixtures/README.md under its test runner, with tests that pass and tests that crash.
fixtures() {
    local crash page=examples/fixtures/README.md
    binaries
    PATH=$binaries:$PATH
    cd "$scratch"

    blocks "$page" rust >shop.rs
    cat >>shop.rs <<'END'
#[test]
#[ignore]
fn crashes() {
    let _running = Node::start();
    eprintln!("the test crashes");
    match std::env::var("CRASH").unwrap().as_str() {
        "exit" => std::process::exit(1),
        _ => panic!(),
    }
}
END
    rust_package "$page" shop.rs tests/shop.rs
    cargo test --quiet --manifest-path "$package/Cargo.toml" | grep -F 'ok. 1 passed'
    for crash in panic exit; do
        try_crash env CRASH="$crash" cargo test --quiet --manifest-path "$package/Cargo.toml" --test shop -- --ignored --nocapture
    done

    if provide_python clients/python_js; then
        blocks "$page" py,conftest >conftest.py
        blocks "$page" py,test >test_shop.py
        PYTHONPATH=$root/client/python/src "$python" -B -m pytest --quiet --basetemp pytest test_shop.py
        for crash in 'raise KeyboardInterrupt' 'os.kill(os.getpid(), 9)'; do
            printf 'import os\ndef test_crash(bucket):\n    print("the test", "crashes", flush=True)\n    %s\n' "$crash" >test_crash.py
            try_crash env PYTHONPATH="$root/client/python/src" "$python" -B -m pytest --capture=no --basetemp pytest test_crash.py
        done
    else
        skip "the fixture for pytest" "pip cannot install it here"
    fi

    if provide nodejs && node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)'; then
        echo '{"type": "module"}' >package.json
        mkdir node_modules
        ln -s "$root/client/javascript" node_modules/troupe-k2v
        blocks "$page" js,fixture >troupe.js
        blocks "$page" js,test >shop.test.js
        node --test --test-reporter=tap shop.test.js | tee tap
        grep -qx '# pass 2' tap
        for crash in 'throw new Error()' 'process.exit(1)' 'process.kill(process.pid, "SIGKILL")'; do
            printf 'import "./troupe.js"\nconsole.error("the test", "crashes")\n%s\n' "$crash" >crash.test.js
            try_crash node --test --test-reporter=tap crash.test.js
        done
    else
        skip "the fixture for Node.js" "there is no Node.js 20 or newer"
    fi

    try_service_container "$page"
}

# Runs a test that crashes after its fixture has started a node. Checks that the runner fails, and that the node ends.
try_crash() { # COMMAND...
    local status=0 id folder=$scratch/crash
    rm -rf "$folder"
    mkdir "$folder"
    # This wrapper for `troupe` records the process id of the node.
    cat >"$folder/troupe" <<END
#!/bin/sh
[ "\$1" != dev ] || echo \$\$ >"$folder/id"
exec "$binaries/troupe" "\$@"
END
    chmod +x "$folder/troupe"

    { PATH=$folder:$PATH timeout "$TROUPE_TEST_TIME_LIMIT" "$@"; } >"$folder/output" 2>&1 || status=$?
    grep -qF 'the test crashes' "$folder/output" || fail "the test did not reach its crash: $*: $(cat "$folder/output")"
    [ "$status" -ne 0 ] || fail "the runner did not report the crash: $*"
    [ "$status" -ne 124 ] || fail "the runner hangs after a crash: $*"

    id=$(cat "$folder/id")
    timeout "$TROUPE_TEST_TIME_LIMIT" tail --pid="$id" --sleep-interval=0.1 --follow /dev/null && return
    kill -9 "$id"
    fail "a node is left running after a crash: $*"
}

# Imitates the service container of the guide: runs the image's command and configuration with the service's environment
# variables, and writes an item with the job's K2V_URL.
try_service_container() { # PAGE
    local port variables command url node_output=$scratch/service
    port=$(free_port)
    variables=$(blocks "$1" yaml | sed -nE 's/^ +(TROUPE_[A-Z_]+): /\1=/p')
    command=$(sed -n 's/^CMD //p' "$root/deploy/Dockerfile" | tr -d '[]",')
    url=$(blocks "$1" yaml | sed -nE "s/^ +K2V_URL: (.*):3904/\1:$port/p")

    export TROUPE_CONFIG_FILE=$root/deploy/image.toml TROUPE_METADATA_DIR=$scratch/service
    env $variables TROUPE_K2V_API__API_BIND_ADDR="127.0.0.1:$port" TROUPE_ADMIN__API_BIND_ADDR=127.0.0.1:0 \
        TROUPE_RPC_BIND_ADDR=127.0.0.1:0 troupe $command 2>"$node_output.log" &
    node=$!
    running+=("$node")
    troupe healthcheck --wait 2m
    K2V_URL=$url k2v-cli set shop sold 3
    stop_node
}
