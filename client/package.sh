#!/usr/bin/env bash
# Builds the files of a release for Python and JavaScript: troupe_k2v-VERSION-py3-none-any.whl and troupe-k2v-VERSION.tgz.
#
#   client/package.sh FOLDER [python] [javascript]    both unless one is named; they need pip and npm
set -euo pipefail
mkdir -p "$1"
out=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- python javascript
cd "$(dirname "${BASH_SOURCE[0]}")"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

for language; do
    # Both tools take the licence only from the package's own folder.
    cp -r "$language" "$scratch"
    cp ../LICENSE "$scratch/$language"
    case $language in
        python) "${PYTHON:-python3}" -m pip wheel --quiet --no-deps --wheel-dir "$out" "$scratch/python" ;;
        javascript) (cd "$scratch/javascript" && npm pack --silent --offline --pack-destination "$out") ;;
    esac
done
