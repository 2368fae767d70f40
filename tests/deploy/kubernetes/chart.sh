#!/usr/bin/env bash
# Installs, upgrades, rolls back and removes the Helm chart, with a real API server and its controllers. kubelet.py runs the pods.
#
#   tests/deploy/kubernetes/chart.sh FOLDER      the files of a release, whose image is loaded; as root
set -euo pipefail
checks=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
cd "$1"

chart=$(echo ./troupe-[0-9]*.tgz) network=troupe-test-chart-$$ scratch=$(mktemp -d)
export KUBECONFIG=$scratch/kubeconfig KUBECACHEDIR=$scratch/cache IMAGE=troupe
running=()
containers() { docker ps --all --quiet --filter "label=$network"; }
cleanup() {
    [ $? = 0 ] || { tail "$scratch"/*.log; containers | xargs --max-args 1 docker logs --tail 20; } >&2 || true
    { kill -KILL "${running[@]}" && wait; } 2>/dev/null || true
    containers | xargs --no-run-if-empty docker rm --force --volumes >/dev/null
    docker network rm "$network" >/dev/null || true
    rm -rf "$scratch"
}
trap cleanup EXIT

fail() {
    echo "error: $*" >&2
    exit 1
}

wait_for() { # COMMAND...
    local deadline=$((SECONDS + 180))
    until "$@" >"$scratch/output" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within three minutes: $*: $(cat "$scratch/output")"
        sleep 1
    done
}

start() { # COMMAND...
    "$@" >"$scratch/$1.log" 2>&1 &
    running+=($!)
}

start_kubernetes() {
    local token etcd peers api proxy
    read -r etcd peers api proxy < <(python3 -c 'import socket
print(*[s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]])')
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$scratch/tokens"
    openssl genrsa -out "$scratch/key" 2048
    start etcd --data-dir "$scratch/etcd" --{listen,advertise}-client-urls="http://127.0.0.1:$etcd" \
        --listen-peer-urls "http://127.0.0.1:$peers"
    start kube-apiserver --etcd-servers "http://127.0.0.1:$etcd" --{bind,advertise}-address=127.0.0.1 --secure-port "$api" \
        --watch-cache=false --endpoint-reconciler-type none --cert-dir "$scratch" --token-auth-file "$scratch/tokens" \
        --service-account-{,signing-}key-file="$scratch/key" --service-account-issuer test --service-cluster-ip-range 10.96.0.0/24
    kubectl config set-cluster test --server "https://127.0.0.1:$api" --certificate-authority "$scratch/apiserver.crt"
    kubectl config set-credentials test --token "$token"
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
    wait_for kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
    start kube-controller-manager --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false \
        --controllers statefulset,serviceaccount,disruption,garbagecollector,pvc-protection
    start kubectl proxy --port "$proxy"
    wait_for kubectl --server "http://127.0.0.1:$proxy" get serviceaccount default
    docker network create "$network"
    start python3 -B "$checks/kubernetes/kubelet.py" "http://127.0.0.1:$proxy" "$network" "$scratch"
}

# Runs a script in a container beside the pods, with the key from the secret.
client() { # SCRIPT DOCKER-OPTION...
    local key
    key=$(kubectl get secret troupe --output 'go-template={{base64decode .data.default_key}}')
    docker run --label "$network" --network "$network" --no-healthcheck --entrypoint sh --env={K2V_BUCKET=data,AWS_REGION=garage} \
        --env K2V_ENDPOINT="$(echo http://troupe-{0,1,2}.troupe-nodes:3904 | tr ' ' ,)" \
        --env AWS_ACCESS_KEY_ID="${key%%:*}" --env AWS_SECRET_ACCESS_KEY="${key##*:}" "${@:2}" troupe -euc "$1"
}

metrics() { # POD CURL-OPTION...
    local address
    address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$network-$1")
    curl --silent --show-error --fail --noproxy '*' "${@:2}" "http://$address:3903/metrics"
}

upgrade() { helm upgrade troupe "$chart" --set image.repository=troupe "$@" >/dev/null; }
await_status() { kubectl wait --timeout 3m "$1" --for "jsonpath={.status.$2}=$3"; }
first_pods() { kubectl get pod troupe-0 troupe-1 --output 'jsonpath={.items[*].metadata.uid}'; }

is_refused() { # REASON OPTION...
    ! upgrade "${@:2}" 2>"$scratch/output" || fail "helm accepts ${*:2}"
    grep -q "$1" "$scratch/output" || fail "helm does not say '$1': $(cat "$scratch/output")"
}

start_kubernetes >/dev/null
"$checks/containers/documented.sh" chart | bash -e
await_status poddisruptionbudget/troupe disruptionsAllowed 1
wait_for client 'k2v-cli ls'
writer=$(client 'until [ -e /tmp/stop ]; do k2v-cli incr stock apples; sleep 0.2; done' --detach)

is_refused replicsa --set replicsa=5
is_refused "layout remove" --set replicas=1
is_refused "two nodes" --set replicas=2,force=true
for name in My_B ab a..b 10.0.0.1; do
    is_refused bucket --set bucket=$name
done

# A node that cannot start stops the rollout, and no other upgrade begins meanwhile.
before=$(first_pods)
upgrade --set 'env[0].name=TROUPE_RPC_BIND_ADDR,env[0].value=nonsense'
await_status statefulset/troupe updatedReplicas 1
await_status pod/troupe-2 phase Running
is_refused "only 2 of 3" --set image.tag=latest
helm rollback troupe --wait
[ "$(first_pods)" = "$before" ] || fail "the rollout went on while a node was not ready"

upgrade --set image.tag=latest
kubectl rollout status statefulset/troupe --timeout 5m
[ "$(first_pods)" != "$before" ] || fail "the upgrade replaced no pod"
docker exec "$writer" touch /tmp/stop || true
[ "$(docker wait "$writer")" = 0 ] || fail "a write failed: $(docker logs --tail 10 "$writer" 2>&1)"
writes=$(docker logs "$writer" | wc -l)

helm uninstall troupe
kubectl wait --for delete --timeout 3m pod/troupe-{0,1,2}
is_refused data-troupe-1 --install --set replicas=1
upgrade --install --wait
[ "$(client 'k2v-cli get stock apples')" = "$writes" ] || fail "the counter is not $writes after a new installation"

# A second release in the namespace, of a single node, with a token for its metrics.
token=$(openssl rand -hex 16)
kubectl patch secret troupe --patch "{\"stringData\": {\"metrics_token\": \"$token\"}}"
helm install single "$chart" --set image.repository=troupe,replicas=1,secretName=troupe --wait >/dev/null
wait_for client 'k2v-cli ls' --env K2V_ENDPOINT=http://single-0.single-nodes:3904
[ "$(client 'k2v-cli incr stock apples' --env K2V_ENDPOINT=http://single-0.single-nodes:3904)" = 1 ] || fail "the releases share data"
! metrics single-0 >/dev/null 2>&1 || fail "the metrics need no token"

# The epoch of a single node changes if it was not stopped cleanly, or if anything has touched its store.
epoch() { metrics single-0 --oauth2-bearer "$token" | grep '^troupe_store_epoch'; }
before=$(epoch)
kubectl delete pod single-0
wait_for client 'k2v-cli ls' --env K2V_ENDPOINT=http://single-0.single-nodes:3904
[ "$(epoch)" = "$before" ] || fail "the node took a restart for a crash or a restore"

# It grows to three pods. No kubelet serves `kubectl exec`.
helm uninstall troupe
"$checks/containers/documented.sh" more-pods \
    | sed -E "s,(upgrade |statefulset/)troupe,\1single,; s/troupe-([012][ ;])/single-\1/g; s/kubectl exec (\S+) --/docker exec $network-\1/g" \
    | timeout 5m bash -e >/dev/null
docker kill "$network-single-0" >/dev/null
wait_for client '[ "$(k2v-cli get stock apples)" = 1 ]' --env K2V_ENDPOINT=http://single-1.single-nodes:3904
echo "the chart: installed, rolled back and upgraded during $writes writes of which none failed, installed again with its data, and grown"
