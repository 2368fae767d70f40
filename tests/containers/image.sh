#!/usr/bin/env bash
# Builds the image `troupe` without an image registry, for tests on machines that reach none.
#
# The base image is made of Debian packages (debootstrap), and the programs are this checkout's, built here: two things in
# which it differs from what `docker build -f deploy/Dockerfile .` makes, which takes Debian's own slim image and builds in
# Rust's. Everything after that is deploy/Dockerfile's second stage, to the letter.
#
#   tests/containers/image.sh [TAG]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

tag=${1:-troupe}
base=troupe-test-base:bookworm
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

tests/containers/base.sh minimal

cargo build --profile dist --locked
built=${CARGO_TARGET_DIR:-target}/dist
install -D --strip "$built/troupe" "$built/k2v-cli" --target-directory="$context/out"
install -D -m 644 /etc/ssl/certs/ca-certificates.crt --target-directory="$context/etc/ssl/certs"
mkdir "$context/deploy"
cp deploy/troupe.toml "$context/deploy/"
{
    echo "FROM $base"
    sed -e '1,/^FROM ${RUNTIME_IMAGE}$/d' -e 's|^COPY --from=build /|COPY |' deploy/Dockerfile
} >"$context/Dockerfile"
DOCKER_BUILDKIT=0 docker build --quiet --tag "$tag" "$context"
