# Helpers that start nodes and run the examples of documentation pages against them.

# Starts a node in a new directory, on free ports, and waits until the node has printed its environment variables to the
# file $node_output.
start_node() { # FOLDER COMMAND...
    local folder=$1 name
    shift
    node_output=$folder.out
    mkdir "$folder"
    (cd "$folder" && exec "${unprivileged[@]}" "$@" --k2v-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --rpc-addr 127.0.0.1:0) \
        >"$node_output" 2>"$node_output.log" &
    node=$!
    running+=("$node")
    for _ in $(seq 1200); do
        grep -q '^export K2V_BUCKET=' "$node_output" && break
        kill -0 "$node" || fail "the node has ended: $(cat "$node_output.log")"
        sleep 0.1
    done
    for name in K2V_URL K2V_ENDPOINT AWS_REGION AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY TROUPE_CONFIG_FILE K2V_BUCKET; do
        grep -q "^export $name=" "$node_output" || fail "\`$*\` does not print $name: $(cat "$node_output.log")"
    done
}

# Turns K2V_ENDPOINT into a list of three URLs, as a cluster has. An example that expects a single URL then fails.
use_endpoint_list() {
    export K2V_ENDPOINT=$K2V_ENDPOINT,$K2V_ENDPOINT,$K2V_ENDPOINT
}

stop_node() {
    kill -TERM "$node"
    wait "$node" || fail "the node did not stop cleanly: $(cat "$node_output.log")"
}

free_port() {
    python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'
}

# Runs the examples of a page: all code blocks of one language that follow a line `<!-- tried by .ci/run -->`,
# concatenated into one file. Each comment line in an example is expected output, in which `…` matches any text.
try_examples() { # PAGE [LANGUAGE COMMAND...]
    local page=$1 language=${2:-sh} examples printed=$scratch/printed expected
    local command=("${@:3}")
    [ $# -gt 1 ] || command=(bash -euo pipefail)
    examples=$scratch/example.$language
    echo "trying the examples of $page in $language"
    blocks "$page" "$language" >"$examples"
    [ -s "$examples" ] || fail "$page has no examples in $language to try"
    "${command[@]}" "$examples" >"$printed" || fail "an example of $page failed: $(cat "$printed")"
    sed -nE 's,^(#|//) ,,p' "$examples" | sed 's/…/\n/g' | while IFS= read -r expected; do
        grep -qF -- "$expected" "$printed" || fail "$page shows '$expected', which was not printed: $(cat "$printed")"
    done
}

# Prints a page's code blocks in one language that follow a line `<!-- tried by .ci/run -->`.
blocks() { # PAGE LANGUAGE
    awk -v fence="\`\`\`$2" '/^<!-- tried by \.ci\/run -->$/ { marked = 1; next }
         /^```/ { shown = marked && ($0 == fence || index($0, fence ",") == 1); marked = 0; next }
         shown' "$root/$1"
}

# Builds and runs a Rust example, with the dependencies that its page lists.
run_rust() { # PAGE FILE
    rust_package "$1" "$2" src/main.rs
    cargo run --quiet --manifest-path "$package/Cargo.toml"
}

# Creates a Cargo package from FILE and the dependencies that PAGE lists, and sets $package to its directory.
rust_package() { # PAGE FILE PATH-IN-PACKAGE
    package=$scratch/rust-example
    install -D --mode 644 "$2" "$package/$3"
    cp "$root/Cargo.lock" "$package"
    {
        printf '[package]\nname = "example"\nedition = "2024"\n[workspace]\n[profile.dev]\ndebug = false\n'
        blocks "$1" toml | sed "s|path = \"[^\"]*\"|path = \"$root/client/rust\"|"
    } >"$package/Cargo.toml"
}
