#!/usr/bin/env bash
# Prints the commands that follow `<!-- tried in containers: NAME -->` in the guides, for this machine's architecture.
# Fails if there are none.
#
#   tests/deploy/containers/documented.sh NAME
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../../docs/how-to"
sed -n "/^<!-- tried in containers: $1 -->\$/,/^\`\`\`\$/p" ./*.md | sed "1,2d;\$d;s/amd64/$(dpkg --print-architecture)/" | grep ''
