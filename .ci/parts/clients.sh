# Tests the Python and JavaScript clients, the console, and generated clients.

# Installs the Python and JavaScript clients from their release packages. Then checks their types, the examples in their
# documentation and examples/notes, and runs the behaviours of tests/vectors/behaviours.md against a cluster.
clients() {
    local suites=() variants=() version
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
    binaries
    python_module
    PATH=$binaries:$PATH
    export PYTHONDONTWRITEBYTECODE=1
    # Run the tests from a copy, so that they can import only the installed packages.
    cp -r --parents client/{python,javascript}/tests tests/{clients/python_js,vectors} docs/how-to/tls.md examples/notes/README.md "$scratch"
    cd "$scratch"
    start_node "$scratch/dev" troupe dev
    eval "$(grep '^export ' "$node_output")"
    python_client
    javascript_client
    group_guide
    stop_node
    [ "${1:-}" != variants ] || suites=("${variants[@]}")
    [ ${#suites[@]} -eq 0 ] || python3 tests/clients/python_js/cluster.py "$binaries/troupe" "${suites[@]}"
}

# Long CI: runs `clients`, but with the behaviours pipelined, over `fetch` and in Deno. Together with the other suites,
# these overload a small machine so much that a healthy node fails the clients' probes.
client_variants() {
    clients variants
}

# Builds the native module of the Python client into client/python/src, once for all parts, and sets $python_module to its
# path. The build reuses the dependencies that `build` has compiled.
python_module() {
    python_module=$root/client/python/src/troupe_k2v/_copy/_native.abi3.so
    locked python-module once python-module "$root/client/bindings/python/develop.sh" --locked
}

# Part of `clients`: checks and installs the Python client, runs its examples, and adds its tests to $suites.
python_client() {
    local page source=$root/client/python
    if ! provide_python clients/python_js; then
        skip "the Python client" "pip cannot install httptools, hatchling, mypy, pycrdt and ruff here"
        return
    fi
    "$python" -m ruff check --no-cache --quiet "$source"
    "$python" -m ruff format --no-cache --quiet --diff "$source/src" "$source/tests"
    # The part `adapters` checks the types of the adapters, because it installs the libraries that they import.
    "$python" -m mypy --config-file "$source/pyproject.toml" --exclude /adapters/ "$source/src" "$source/tests"
    # For pip, the value 0 disables build isolation, which is not needed because hatchling is already installed.
    TROUPE_K2V_NATIVE=$python_module PYTHON=$python PIP_NO_BUILD_ISOLATION=0 "$root/client/package.sh" release python
    "$python" -m pip install --quiet --no-index "release/troupe_k2v-$version-cp311-abi3-"*.whl
    for page in README.md docs/tutorial.md docs/how-to/{clients,writes,patterns,offline}.md client/python/README.md; do
        try_examples "$page" py "$python"
    done
    add_python_suites "$python"
}

# Adds the tests of the Python client to $suites and $variants.
add_python_suites() { # INTERPRETER
    local tests=client/python/tests
    suites+=(
        "$1 -m unittest discover $tests"
        "$1 $tests/"{behaviours,scripted}".py "{blocking,asyncio}
    )
    variants+=("TROUPE_TEST_PIPELINED=1 $1 $tests/behaviours.py asyncio")
}

# Part of `clients`: installs and checks the JavaScript client, runs its examples, and adds its tests to $suites.
javascript_client() {
    local page simulation tarball=$scratch/release/troupe-k2v-$version.tgz tests=client/javascript/tests
    if ! provide nodejs || ! node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' || ! provide npm; then
        skip "the JavaScript client and examples/notes" "there is no Node.js 20 or newer with npm"
        return
    fi
    "$root/client/package.sh" release javascript
    echo '{"type": "module"}' >package.json
    npm install --silent --offline "$tarball"
    for page in docs/how-to/clients.md client/javascript/README.md; do
        try_examples "$page" mjs node
    done
    suites+=(
        "node --test --test-reporter=dot $tests/*.test.js"
        "NODE_OPTIONS='--import ./$tests/with-fetch.js' node --test --test-reporter=dot $tests/*.test.js"
        "node $tests/behaviours.js"
    )
    variants+=(
        "node --import ./$tests/with-fetch.js $tests/behaviours.js"
        "TROUPE_TEST_PIPELINED=1 node $tests/behaviours.js"
    )
    if node -e 'process.exit(process.getBuiltinModule ? 0 : 1)'; then
        suites+=("node $tests/scripted.js")
    else
        skip "the scripted behaviours in JavaScript" "they need Node.js 20.16 or newer"
    fi
    if provide_current_node; then
        suites+=(
            "$shared/conda-nodejs/bin/node --test-reporter=dot $tests/sqlite.js"
            "TROUPE_TEST_ONLY=write_without_a_connection $shared/conda-nodejs/bin/node $tests/scripted.js"
        )
    else
        skip "JavaScript's local copies on SQLite" "micromamba cannot install a current Node.js"
    fi
    if provide esbuild; then
        # This fails if the client imports a module of Node.js.
        esbuild --bundle --platform=browser --outdir=bundled --log-level=warning node_modules/troupe-k2v/{*,adapters/*}.js
    else
        skip "the JavaScript client in a bundler" "apt cannot install esbuild"
    fi
    if provide node-keyv; then
        suites+=("node --test --test-reporter=dot $tests/adapters.js")
    else
        skip "the JavaScript adapters" "apt cannot install Keyv"
    fi
    if provide node-typescript; then
        tsc --strict --noEmit --target es2022 --module node16 "$tests"/{,local-copy-}types.ts \
            node_modules/troupe-k2v/adapters/*.d.ts
    else
        skip "the types of the JavaScript client" "apt cannot install TypeScript"
    fi
    if provide_conda deno; then
        export DENO_DIR=$scratch/deno DENO_NO_UPDATE_CHECK=1 NO_COLOR=1
        find "$root"/{client/javascript,examples/notes,tests/clients/python_js} \( -name node_modules -o -name dist \) -prune \
            -o -name '*.[jt]s' -exec deno fmt --check --config "$root/client/javascript/deno.json" {} +
        # These examples need `node:sqlite`, which Node.js 20 lacks.
        try_examples docs/how-to/queries.md mjs deno run --no-check --allow-env --allow-net --allow-read --allow-write
        suites+=("deno test --no-check --allow-env --allow-net --allow-read --reporter=dot $tests/*.test.js")
        variants+=("deno run --no-check --allow-env --allow-net --allow-read --allow-run $tests/behaviours.js")
    else
        skip "the JavaScript client in Deno, and its formatting" "micromamba is missing or cannot install it"
    fi
    if provide chromium && provide_python console; then
        # The simulation is CPU-bound and the next two checks mostly wait, so they run in parallel.
        simulate_local_copies node_modules/troupe-k2v scenarios 1:60 2:60 3:60 6:60 prefix:2:40 encrypted sample 3:30 \
            >simulation.log 2>&1 &
        simulation=$!
        running+=("$simulation")
        notes_in_processes
        try_local_copies node_modules/troupe-k2v 1 sample
        PYTHONPATH=$root/tests/clients/python_js:$root/client/python/src "$python" -B -m local_copy.golden_files \
            "$binaries/troupe" node_modules/troupe-k2v
        wait "$simulation" || { tail -n 100 simulation.log; false; }
        blocks docs/reference/k2v-api.md js >event_source.js
        suites+=("$python $tests/in_browser.py" "$python tests/clients/python_js/event_source.py event_source.js")
        prepare_account_guide node_modules/troupe-k2v
        suites+=("${follow_guide[*]@Q}")
    else
        skip "the JavaScript client in a browser, LocalCopy, and examples/notes" "Chromium or Playwright cannot be installed here"
    fi
}

# Sets $follow_guide to a command that starts its own nodes and follows the guide "Delete an account".
prepare_account_guide() { # JAVASCRIPT-PACKAGE
    local language folder=$scratch/delete-account script=$root/tests/clients/python_js/delete_account.py
    mkdir "$folder"
    for language in py sh text; do
        blocks docs/how-to/delete-account.md "$language" >"$folder/$language"
    done
    follow_guide=(env "PYTHONPATH=$root/client/python/src" "$python" -B "$script" "$binaries/troupe" "$1" "$folder")
}

# Long CI: follows the guide "Delete an account", and then deletes 100 accounts while clients write to them.
deleted_accounts() {
    if ! provide chromium || ! provide_python console; then
        skip "deleting accounts during concurrent writes" "Chromium or Playwright cannot be installed here"
        return
    fi
    binaries
    prepare_account_guide client/javascript
    "${follow_guide[@]}" 100
}

# Part of `clients`, after both clients are installed: runs the code blocks of examples/groups/README.md, and checks that
# a hostile group member's attacks on that code fail.
group_guide() {
    if [ ! -d node_modules/troupe-k2v ] || ! provide_python clients/python_js; then
        skip "the guide for groups" "it needs both clients"
        return
    fi
    # Dummy values suffice, because nothing here signs in. The part `sign_in` uses a real OpenID Connect provider.
    local -x SITE=http://localhost SESSION_SECRET=secret OIDC_ISSUER=http://localhost OIDC_CLIENT_ID=id OIDC_CLIENT_SECRET=secret
    mkdir groups
    cp "release/troupe-k2v-$version.tgz" groups
    (
        cd groups
        try_examples examples/groups/README.md py "$python"
        try_examples examples/groups/README.md
        blocks examples/groups/README.md py,backend >backend.py
        blocks examples/groups/README.md js >static/group.js
        PYTHONPATH=. "$python" "$root/tests/clients/groups/members.py"
    )
}

# Long CI: tests the backend of examples/groups/README.md, with Canaille as its OpenID Connect provider.
sign_in() {
    if ! provide_python clients/groups; then
        skip "signing in with OpenID Connect" "pip cannot install Canaille here"
        return
    fi
    binaries
    start_node "$scratch/dev" "$binaries/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    blocks examples/groups/README.md py,backend >"$scratch/backend.py"
    PYTHONPATH=$scratch:$root/client/python/src "$python" -B tests/clients/groups/sign_in.py
    stop_node
}

# Part of `clients`: tests a copy of examples/notes without containers. The copy finds the client in its parent
# directory, and Yjs through $NODE_PATH.
notes_in_processes() {
    if ! provide caddy esbuild node-yjs; then
        skip "examples/notes" "apt cannot install Caddy, esbuild and Yjs"
        return
    fi
    cp -r "$root/examples/notes" example
    rm -rf example/node_modules
    npm run --silent --prefix example build -- --log-level=warning
    PYTHONPATH=tests/clients/python_js "$python" -m notes processes example
}

# Part of `containers`, after the image is loaded: tests examples/notes with its compose file.
notes_in_containers() {
    if ! provide chromium caddy nodejs npm esbuild node-yjs iproute2 || ! provide_python console; then
        skip "the compose file of examples/notes" "Chromium, Playwright, Caddy, Node.js or Yjs cannot be installed here"
        return
    fi
    PYTHONPATH=$root/tests/clients/python_js "$python" -B -m notes compose "$root/examples/notes"
}

# Long CI: runs the scenarios of tests/clients/python_js/local_copy and random runs from five new seeds, first on one
# node and then on three. The simulation makes random runs from 100 seeds, and repeats the scenarios and 24 seeds with
# encryption.
local_copies() {
    if ! provide chromium nodejs || ! provide_python console; then
        skip "LocalCopy under random faults" "Chromium, Node.js or Playwright cannot be installed here"
        return
    fi
    binaries
    python_module
    draw_seed TROUPE_TEST_SEED
    simulate_local_copies client/javascript $(seq "$TROUPE_TEST_SEED" $((TROUPE_TEST_SEED + 99)))
    local seeds
    mapfile -t seeds < <(seq "$TROUPE_TEST_SEED" $((TROUPE_TEST_SEED + 23)))
    simulate_local_copies client/javascript "${seeds[@]/#/dishonest:}" "${seeds[@]/#/prefix:}" \
        encrypted scenarios "${seeds[@]}" "${seeds[@]/#/prefix:}"
    if provide_current_node; then
        PATH=$shared/conda-nodejs/bin:$PATH TROUPE_TEST_STORE=sqlite simulate_local_copies client/javascript javascript \
            scenarios "$TROUPE_TEST_SEED" "prefix:$TROUPE_TEST_SEED"
    else
        skip "the scenarios on JavaScript's SQLite store" "micromamba cannot install a current Node.js"
    fi
    try_local_copies client/javascript 1 scenarios $(seq "$TROUPE_TEST_SEED" $((TROUPE_TEST_SEED + 4)))
    try_local_copies client/javascript 3 scenarios $(seq $((TROUPE_TEST_SEED + 5)) $((TROUPE_TEST_SEED + 9))) \
        "prefix:$TROUPE_TEST_SEED"
}

# Runs the simulation of `LocalCopy`. PYTHONHASHSEED fixes the iteration order of Python's sets, so that runs are
# reproducible.
simulate_local_copies() { # JAVASCRIPT-PACKAGE TRIAL...
    PYTHONHASHSEED=0 PYTHONPATH=$root/tests/clients/python_js:$root/client/python/src "$python" -B -m local_copy.simulation "$@"
}

try_local_copies() { # JAVASCRIPT-PACKAGE NODES TRIAL...
    PYTHONPATH=$root/tests/clients/python_js:$root/client/python/src "$python" -B -m local_copy "$binaries/troupe" "$@"
}

# Tests the web console over HTTP and in Chromium.
console() {
    binaries
    export TROUPE_TEST_BINARY=$binaries/troupe PYTHONDONTWRITEBYTECODE=1
    python3 -m unittest discover --start-directory tests/console --pattern test_http.py
    if ! provide chromium curl || ! provide_python console; then
        skip "the console in a browser" "Chromium or Playwright cannot be installed here"
        return
    fi
    # The tests also run the commands that the console shows for copying, which need these paths.
    PATH=$binaries:$(dirname "$python"):$PATH PYTHONPATH=$root/client/python/src \
        "$python" -m unittest discover --start-directory tests/console --pattern test_browser.py
}

# Tests the OpenAPI description of the K2V API that a node serves, with a generated client and with generated requests.
openapi() {
    local folder=$scratch/openapi admin
    if ! provide_python clients/openapi; then
        skip "openapi-python-client and schemathesis" "pip cannot install them here"
        return
    fi
    binaries
    start_node "$folder" "$binaries/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    admin=$(sed -nE 's,^# Admin API: http://([^ ]+).*,\1,p' "$node_output")
    cd "$folder"
    curl --silent --show-error --fail --output k2v.json "http://$admin/k2v-openapi.json"
    # Disable the generator's hooks, which only format the code.
    echo 'post_hooks: []' >generator.yml
    echo 'content_type_overrides: {application/x-ndjson: text/plain}' >>generator.yml
    "$python" -m openapi_python_client generate --path k2v.json --config generator.yml --meta none \
        --output-path generated_k2v --fail-on-warning
    PYTHONPATH=$folder "$python" -B "$root/tests/clients/openapi/generated_client.py"
    "$python" -B "$root/tests/clients/openapi/fuzz.py" k2v.json
    stop_node
}
