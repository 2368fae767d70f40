# Checks the files under deploy/, and the example configurations for proxies.

# Validates the systemd unit and the Helm chart, without starting them.
deployment() {
    local unit=$scratch/troupe.service
    if provide systemd; then
        # Replace the command, because `troupe` is not installed on this machine.
        sed 's|^ExecStart=[^ ]*|ExecStart=/bin/true|' deploy/troupe.service >"$unit"
        systemd-analyze verify "$unit" >"$scratch/output" 2>&1 || fail "deploy/troupe.service: $(cat "$scratch/output")"
        ! grep "$unit" "$scratch/output" || fail "deploy/troupe.service contains a setting that systemd does not recognise"
    else
        skip "the systemd unit" "apt cannot install systemd-analyze"
    fi
    if provide_python deploy/kubernetes && provide_conda helm kubernetes-helm; then
        "$python" -B tests/deploy/kubernetes/check.py
    else
        skip "the Helm chart" "kubernetes-validate or helm cannot be installed here"
    fi
}

# Checks the metrics of a running node, the alerts and the dashboard, with the tools of Prometheus and Grafana.
metrics() {
    local folder=$scratch/metrics
    if provide_python deploy/grafana; then
        "$python" -B tests/deploy/grafana/check.py deploy/grafana/*.json
    else
        skip "the Grafana dashboard" "pip cannot install grafana-foundation-sdk here"
    fi
    if ! provide prometheus; then
        skip "promtool check metrics and check rules" "apt cannot install prometheus"
        return
    fi
    promtool check rules deploy/prometheus/alerts.yml
    promtool test rules tests/deploy/prometheus/*.yml
    binaries
    (cd "$scratch" && try_examples docs/how-to/monitor.md)
    TROUPE_ADMIN__METRICS_TOKEN=$(cat "$scratch/troupe-token") start_node "$folder" "$binaries/troupe" dev
    curl --silent --show-error --fail --unix-socket "$folder/troupe-dev/admin.sock" http://node/metrics >"$scratch/scraped"
    try_dashboard "$folder"
    stop_node
    promtool check metrics <"$scratch/scraped" >"$scratch/output" 2>&1 || true
    # Ignore complaints about Garage's metric names, which cannot change. Troupe's own names must follow Prometheus'
    # conventions.
    if grep -vE '^(api_k2v|cluster|rpc)_[a-z_]+ ' "$scratch/output"; then
        fail "promtool rejects the Troupe metrics above"
    fi
}

# Checks that every dashboard panel has data once a node has served some requests and rejected others. Prometheus
# authenticates with the token that docs/how-to/monitor.md creates.
try_dashboard() { # FOLDER
    local admin port prometheus
    admin=$(sed -nE 's,^# Admin API: http://([^ ]+).*,\1,p' "$node_output")
    port=$(free_port)
    cp "$scratch/troupe-token" "$1"
    cat >"$1/prometheus.yml" <<EOF
global: {scrape_interval: 1s}
scrape_configs:
  - job_name: troupe
$(grep '^    authorization: ' docs/how-to/monitor.md)
    static_configs: [{targets: ["$admin"]}]
EOF
    prometheus --config.file="$1/prometheus.yml" --storage.tsdb.path="$1/tsdb" --web.listen-address="127.0.0.1:$port" \
        >"$1/prometheus.log" 2>&1 &
    prometheus=$!
    running+=("$prometheus")
    (
        eval "$(grep '^export ' "$node_output")"
        while sleep 0.2; do
            curl --silent "$K2V_ENDPOINT/$K2V_BUCKET/unsigned?sort_key=x"
            curl --silent --aws-sigv4 "aws:amz:$AWS_REGION:k2v" --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
                --header "x-amz-content-sha256: UNSIGNED-PAYLOAD" --request PUT --data-binary x \
                "$K2V_ENDPOINT/$K2V_BUCKET/signed?sort_key=x"
        done >/dev/null
    ) &
    running+=($!)
    until curl --silent --fail "http://127.0.0.1:$port/-/ready" >/dev/null; do
        kill -0 "$prometheus" || fail "Prometheus has ended: $(cat "$1/prometheus.log")"
        sleep 0.2
    done
    python3 -B tests/deploy/grafana/data.py "http://127.0.0.1:$port" deploy/grafana/troupe.json docs/how-to/monitor.md
    kill "${running[-1]}" "$prometheus"
}

# Tests the reverse proxy configurations in docs/how-to/proxy.md.
proxies() {
    local name proxies=()
    if ! provide strace; then
        skip "the recipes for proxies" "apt cannot install strace"
        return
    fi
    for name in nginx caddy haproxy; do
        if provide "$name"; then
            proxies+=("$(command -v "$name")")
        else
            skip "the recipe for $name" "apt cannot install it"
        fi
    done
    if provide_current_caddy; then
        proxies+=("$shared/conda-caddy/bin/caddy")
    else
        skip "the recipe for a current Caddy" "micromamba is missing or cannot install it"
    fi
    if provide_conda traefik; then
        proxies+=("$(command -v traefik)")
    else
        skip "the recipe for traefik" "Debian has no package, and micromamba is missing or cannot install it"
    fi
    binaries
    tests/deploy/proxies/check.sh "$binaries/troupe" "$binaries/k2v-cli" "${proxies[@]}"
}
