#!/usr/bin/env bash
# Tests the proxy configurations of docs/how-to/proxy.md on loopback addresses. Each names two nodes, of which the
# second is down.
#
#   tests/deploy/proxies/check.sh TROUPE K2V-CLI PROXY...    the binaries' paths; a proxy is nginx, caddy, haproxy or traefik
#
# It needs strace, and permission to trace a process.
set -euo pipefail
page=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../../docs/how-to/proxy.md")
lossy_nodes=$(realpath "$(dirname "${BASH_SOURCE[0]}")/lossy_nodes.py")
mapfile -t binaries < <(realpath --no-symlinks "$@")
troupe=${binaries[0]} cli=${binaries[1]}
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$scratch"' EXIT
trap 'exit 130' INT TERM
cd "$scratch"
export XDG_CONFIG_HOME=$scratch XDG_DATA_HOME=$scratch

fail() { # WHY
    echo "error: $1" >&2
    tail -n 20 ./*.log >&2
    exit 1
}

await() { # COMMAND...
    local deadline=$((SECONDS + 60))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "\`$*\` did not succeed within a minute"
        sleep 0.1
    done
}

# The page's block in this language, with the addresses of this run.
recipe() { # LANGUAGE
    sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$page" \
        | sed -E "/^\`\`\`/d; s/10\.0\.0\./127.0.0./g; s/\b3904\b/$k2v_port/g; s/\b3903\b/$admin_port/
                  s,/etc/ssl/private,$scratch,g; s/^:8443 \{/:$port {\nbind 127.0.0.1/; s/:?\b8443\b/127.0.0.1:$port/"
}

run_nginx() { # BINARY [SED-SCRIPT]
    {
        echo "daemon off; master_process off; pid nginx.pid; events {} http { access_log off;"
        printf '%s_temp_path temp;\n' client_body proxy fastcgi uwsgi scgi
        recipe nginx | sed "${2:-}"
        echo "}"
    } >nginx.conf
    exec "$1" -p "$scratch" -c nginx.conf -e stderr
}

run_caddy() { # BINARY [SED-SCRIPT]
    { printf '{\nadmin off\nauto_https off\n}\n' && recipe caddyfile | sed "${2:-}"; } >Caddyfile
    exec "$1" run
}

run_haproxy() { # BINARY
    recipe haproxy | sed "s/abns@troupe/&-$port/" >haproxy.cfg
    exec "$1" -db -n 100 -f haproxy.cfg
}

run_traefik() { # BINARY
    { echo "global: {checkNewVersion: false}" && recipe yaml; } >traefik.yml
    exec "$1" --configFile=traefik.yml
}

# Whether several requests in a row reach the node that runs.
reaches_node() {
    [ "$(curl --silent "$K2V_ENDPOINT/[1-6]" | grep -o AccessDenied | wc -l)" -eq 6 ]
}

start_proxy() { # BINARY [ARGUMENT]
    port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
    K2V_ENDPOINT=https://127.0.0.1:$port
    "run_${1##*/}" "$@" >proxy.log 2>&1 &
    proxy=$!
    await reaches_node
}

stop_proxy() {
    kill "$proxy"
    wait "$proxy" || true
}

check_calls() { # NAME
    local key="$1//b/../c d;é?#%2F+" watch
    [ "$(curl --silent --output /dev/null --write-out '%{http_version}' "$K2V_ENDPOINT")" = 2 ] || fail "$1: no HTTP/2"
    "$cli" doctor >doctor.log || fail "$1: doctor"
    "$cli" put "$key" "$key" --file value
    "$cli" get "$key" "$key" | cmp - value
    curl --silent --show-error --fail-with-body --path-as-is --aws-sigv4 "aws:amz:$AWS_REGION:k2v" \
        --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" --request PUT --data-binary @value \
        "$K2V_ENDPOINT/$K2V_BUCKET/$1//a/../b?sort_key=raw"
    "$cli" get "$1//a/../b" raw | cmp - value
    curl --silent --show-error --fail-with-body --aws-sigv4 "aws:amz:$AWS_REGION:k2v" \
        --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" --data-binary '{"entries":[{"pk":"p","sk":"a"},{"pk":"q","sk":"b"}]}' \
        "$K2V_ENDPOINT/$K2V_BUCKET?pipeline=" >pipeline.log
    [ "$(grep -c '"status":404' pipeline.log)" -eq 2 ] || fail "$1: a Pipeline"
    "$cli" watch "$1" >watch.log &
    watch=$!
    await is_watched "$1"
    kill "$watch"
    # A proxy that buffers would hold these few bytes back.
    curl --silent --no-buffer --aws-sigv4 "aws:amz:$AWS_REGION:k2v" --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        "$K2V_ENDPOINT/$K2V_BUCKET?prefix=$1-events&watch=" >"$1-events.log" &
    watch=$!
    await grep -qs '^event: ready' "$1-events.log"
    "$cli" put "$1-events" news value
    await grep -q '"sk":"news"' "$1-events.log"
    kill "$watch"
}

# Each method meets a new proxy with open connections to two nodes, which both lose their answers.
check_lost_answers() { # BINARY
    local k2v_port admin_port nodes method body version
    : >writes.log
    python3 "$lossy_nodes" >>writes.log &
    nodes=$!
    await test -s writes.log
    k2v_port=$(head -1 writes.log) admin_port=$(head -1 writes.log)
    for method in PUT DELETE POST; do
        body=(--data-binary value)
        [ "$method" != DELETE ] || body=()
        start_proxy "$1"
        for version in --http2 --http1.1; do
            curl --silent --output /dev/null "$version" --request "$method" --header 'If-Match: "1"' "${body[@]}" "$K2V_ENDPOINT/b/p" || true
        done
        stop_proxy
        [ "$(grep -cx "$method" writes.log)" -eq 2 ] || fail "$1 did not send each $method exactly once"
    done
    check_unfinished_pipeline "$1"
    [ "${1##*/}" != caddy ] || check_whole_answers "$1"
    kill "$nodes"
}

# The same nodes never end this answer, so a proxy that buffers or compresses it would hold its first line back.
check_unfinished_pipeline() { # BINARY
    start_proxy "$1"
    await gets_first_line --http2
    await gets_first_line --http1.1
    stop_proxy
}

gets_first_line() { # HTTP-VERSION
    curl --silent --no-buffer --compressed --max-time 1 "$1" --data-binary '{}' "$K2V_ENDPOINT/b?pipeline=" >lines.log || true
    grep -q '^{"index":0.*}$' lines.log
}

# Over HTTP/1.1, Go's server closes the body of a request when its answer begins. The thread that has forwarded the body reads once
# more to find its end. If that read comes late, it fails, and the proxy closes its connection to the node. Caddy's `request_body`
# remembers the end, so the read succeeds.
check_whole_answers() { # BINARY
    start_busy_proxy "$1"
    gets_whole_answer && gets_whole_answer || fail "$1 cuts off an answer"
    stop_proxy

    # Shows that the delays provoke the fault.
    start_busy_proxy "$1" '/request_body {/,/}/d'
    await gets_cut_answer
    stop_proxy
}

# Each thread of this proxy is held up after a write, as on a busy machine.
start_busy_proxy() { # BINARY [ARGUMENT]
    start_proxy "$@"
    : >strace.log
    strace --follow-forks --output=/dev/null --trace=write --inject=write:delay_exit=30ms --attach="$proxy" 2>strace.log &
    await grep -q attached strace.log
}

gets_whole_answer() {
    curl --silent --http1.1 --data-binary '[]' "$K2V_ENDPOINT/b?search=" >lines.log && grep -qx last lines.log
}

gets_cut_answer() {
    ! gets_whole_answer
}

is_watched() { # PARTITION
    "$cli" put "$1" news "$RANDOM" && [ "$(grep -c news watch.log)" -gt 1 ]
}

"$troupe" dev --k2v-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --rpc-addr 127.0.0.1:0 >exports 2>node.log &
await grep -qs '^export K2V_BUCKET=' exports
eval "$(grep '^export ' exports)"
unset K2V_URL
k2v_port=${K2V_ENDPOINT##*:}
admin_port=$(sed -nE 's,^# Admin API: http://[^:]+:([0-9]+).*,\1,p' exports)
head -c 1048576 /dev/urandom >value
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=proxy -keyout key.pem -out certificate.pem \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE 2>openssl.log
cat certificate.pem key.pem >k2v.pem
export SSL_CERT_FILE=$scratch/certificate.pem CURL_CA_BUNDLE=$scratch/certificate.pem

runs=0
for binary in "${binaries[@]:2}"; do
    name=${binary##*/}
    start_proxy "$binary"
    # Two versions of a proxy must not share their items.
    check_calls "$name-$((++runs))"
    stop_proxy
    check_lost_answers "$binary"
    echo "$binary: the recipe works"
    [ "$name" = nginx ] || continue
    start_proxy "$binary" '/proxy_set_header Host/d'
    ! "$cli" doctor -o jsonl >doctor.log 2>&1 || fail "doctor accepts a replaced Host header"
    grep -q "\"proxy\".*'127.0.0.1:$port'.*'troupe'" doctor.log || fail "doctor does not name both hosts"
    stop_proxy
    echo "nginx: doctor finds the replaced Host header"
done
