#!/usr/bin/env bash
# Runs the image without compose: as docs/how-to/containers.md says, and with the command `dev`.
#
#   tests/deploy/containers/image.sh      needs the image `troupe`, see docs/how-to/install.md
set -euo pipefail
name=troupe-test-image-$$
trap '{ docker rm --force --volumes "$name" "$name-dev"; docker volume rm "$name"; } >/dev/null 2>&1 || true' EXIT

fail() {
    echo "error: $*" >&2
    exit 1
}

status() { # PATH
    curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}' "http://$(docker port "$name" 3903)$1"
}

# With this test's name, and on free ports.
"$(dirname "${BASH_SOURCE[0]}")/documented.sh" run \
    | sed -E "s/(--name|--volume|exec) troupe/\1 $name/g; s/:390[34]:/::/g" | bash -e >/dev/null
[ "$(status /readyz)" = 200 ] || fail "the admin port does not answer"
[[ $(docker exec "$name" troupe console) == *//127.0.0.1:3903/* ]] || fail "the console's link is not to the published port"
[[ $(status /metrics) == 40[13] ]] || fail "the metrics need no token"

docker run --detach --name "$name-dev" troupe dev >/dev/null
deadline=$((SECONDS + 60))
until [[ $(docker logs "$name-dev" 2>&1) == *K2V_BUCKET* ]]; do
    [ $SECONDS -lt $deadline ] || fail "\`dev\` does not serve: $(docker logs "$name-dev" 2>&1)"
    sleep 0.2
done
echo "the image serves as a single node with its console, and as \`troupe dev\`"
