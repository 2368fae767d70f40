# Installs the server and the clients outside the checkout, and runs their first examples.
# shellcheck shell=bash disable=SC2154 # .ci/run and the other parts set the variables.

# Installs both binaries from a git URL, and each client from a git URL and from its package. The part `release` of long
# CI installs the server's packages. A git URL gives the last commit, without uncommitted changes.
installs() {
    local url=file://$root
    if ! git rev-parse --quiet --verify HEAD >/dev/null || ! provide nodejs npm || ! provide_python clients/python_js; then
        skip "installing from a git URL" "this needs a git checkout, Node.js, npm and pip"
        return
    fi
    check_root_manifest
    python_module
    PYTHON=$python PIP_NO_BUILD_ISOLATION=0 client/package.sh "$scratch/packages"
    cd "$scratch" || return

    # The shared build directory supplies the compiled dependencies. The binaries go elsewhere, so they do not replace
    # the binaries that other parts are running.
    CARGO_BUILD_BUILD_DIR=$built CARGO_TARGET_DIR=$scratch/target \
        cargo install --quiet --debug --locked --root "$scratch/server" --git "$url" troupe k2v-cli
    start_node "$scratch/dev" "$scratch/server/bin/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    server/bin/k2v-cli set fruit apple red
    [ "$(server/bin/k2v-cli get fruit apple)" = red ] || fail "the installed k2v-cli does not read what it wrote"

    # The part `python_from_source` of long CI lets pip compile the native module.
    TROUPE_K2V_NATIVE=$python_module try_python_install "git+$url#subdirectory=client/python"
    try_python_without_rust "$scratch"/packages/*.whl
    try_python_without_rust "$root/client/python"
    try_npm_install "git+$url"
    try_npm_install "$scratch"/packages/*.tgz
    tar -xf packages/*.crate
    try_cargo_dependency "git = \"$url\""
    try_cargo_dependency "path = \"$(echo "$scratch"/troupe-k2v-*)\""
    stop_node
}

# Checks that the package.json at the root, which npm reads for a git URL, describes the same package as the client's.
check_root_manifest() {
    node -e '
        const read = (file) => JSON.parse(fs.readFileSync(file, "utf8").replaceAll("./client/javascript/", "./"))
        const [root, client] = process.argv.slice(1).map(read)
        for (const key of ["name", "version", "exports", "types", "dependencies", "sideEffects", "engines"]) {
            assert.deepStrictEqual(root[key], client[key], "the two package.json files differ in " + key)
        }' package.json client/javascript/package.json
}

try_python_install() ( # REQUIREMENT
    cd "$(mktemp -d -p "$scratch")" || return
    "$python" -m pip install --quiet --no-build-isolation --no-deps --target site "$1"
    # The README's example expects an empty cart.
    "$scratch/server/bin/k2v-cli" rm u/ann/cart --all --yes
    PYTHONPATH=$PWD/site try_examples README.md py "$python"
    PYTHONPATH=$PWD/site "$python" -c 'import os, troupe_k2v; assert troupe_k2v.__file__.startswith(os.getcwd())'
)

# Checks that the rest of the client works without the native module, and that `LocalCopy` says what is missing.
try_python_without_rust() ( # REQUIREMENT
    cd "$(mktemp -d -p "$scratch")" || return
    PATH=/nowhere "$python" -m pip install --quiet --no-build-isolation --no-deps --target site "$1"
    PYTHONPATH=$PWD/site try_examples docs/how-to/clients.md py "$python"
    ! PYTHONPATH=$PWD/site "$python" -c 'from troupe_k2v import *; LocalCopy.open(Bucket.from_env()["p"], "copy.db")' 2>error \
        || fail "LocalCopy works without Rust, so the package has a module that was not built for it"
    grep -q 'install Rust' error || fail "LocalCopy does not say what is missing: $(cat error)"
)

# Long CI: lets pip compile the native module as it does for a user, and checks that a failed compilation is reported.
python_from_source() {
    if ! git rev-parse --quiet --verify HEAD >/dev/null || ! provide_python clients/python_js; then
        skip "compiling the Python client" "this needs a git checkout and pip"
        return
    fi
    binaries
    cd "$scratch" || return
    export CARGO_TARGET_DIR=$scratch/target
    local install=("$python" -m pip install --quiet --no-deps --target site "git+file://$root#subdirectory=client/python")

    ! CC=false "${install[@]}" 2>error || fail "pip has installed the client although its native module did not compile"
    grep -q 'TROUPE_K2V_NATIVE=none' error || fail "the failed compilation gives no advice: $(cat error)"
    time "${install[@]}"

    start_node "$scratch/dev" "$binaries/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    export PYTHONPATH=$scratch/site
    try_examples README.md py "$python"
    "$python" -B "$root/client/python/tests/test_local_copy.py"
    stop_node
}

try_npm_install() { # PACKAGE
    rm -rf node_modules package-lock.json
    echo '{"type": "module"}' >package.json
    npm install --silent --offline "$1"
    try_examples docs/how-to/clients.md mjs node
    node --input-type=module -e 'import { LocalCopy } from "troupe-k2v/local-copy"'
}

try_cargo_dependency() { # SOURCE
    blocks docs/how-to/clients.md rust >"$scratch/main.rs"
    rust_package docs/how-to/clients.md "$scratch/main.rs" src/main.rs
    sed -i "s|path = \"[^\"]*\"|$1|" "$package/Cargo.toml"
    CARGO_BUILD_BUILD_DIR=$built CARGO_TARGET_DIR=$scratch/target cargo run --quiet --manifest-path "$package/Cargo.toml"
}
