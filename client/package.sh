#!/usr/bin/env bash
# Builds the client packages of a release: troupe_k2v-VERSION-py3-none-any.whl, troupe-k2v-VERSION.tgz and
# troupe-k2v-VERSION.crate.
#
#   client/package.sh FOLDER [python] [javascript] [rust]    by default all three; they need pip, npm and cargo
#
# That wheel lacks `LocalCopy`. For a wheel with it, set TROUPE_K2V_NATIVE as client/python/hatch_build.py describes.
set -euo pipefail
mkdir -p "$1"
out=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- python javascript rust
cd "$(dirname "${BASH_SOURCE[0]}")"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Build from copies, because pip and npm include a licence only from the package's own directory.
cp -r python javascript "$scratch"
cp rust/LICENSE "$scratch/python"
cp rust/LICENSE "$scratch/javascript"
export TROUPE_K2V_NATIVE=${TROUPE_K2V_NATIVE:-none}
# The native module contains other projects' libraries, whose licences deploy/release.sh has collected.
[ "$TROUPE_K2V_NATIVE" = none ] || [ ! -e "$out/NOTICES.txt" ] || cp "$out/NOTICES.txt" "$scratch/python"

for language; do
    case $language in
        python) "${PYTHON:-python3}" -m pip wheel --quiet --no-deps --wheel-dir "$out" "$scratch/python" ;;
        javascript) (cd "$scratch/javascript" && npm pack --silent --offline --pack-destination "$out") ;;
        rust)
            cargo package --package troupe-k2v --quiet --locked --allow-dirty --no-verify --target-dir "$scratch"
            cp "$scratch"/package/*.crate "$out"
            ;;
        *) echo "there is no client for \`$language\`: use python, javascript or rust" >&2 && exit 2 ;;
    esac
done
