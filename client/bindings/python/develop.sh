#!/usr/bin/env bash
# Builds the native module for the tests, without optimisation, and puts it into client/python/src. `LocalCopy` then works
# with PYTHONPATH=client/python/src. The build shares the target directory of the root workspace.
set -euo pipefail
cd -P "$(dirname "${BASH_SOURCE[0]}")/../../.."
root=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
module=$root/client/python/src/troupe_k2v/_copy/_native.abi3.so

cd client/bindings
cargo build --package troupe-local-copy-python --features simulation --target-dir "$target" "$@"
# Replace the file instead of overwriting it, because a running test may have mapped it.
cp "$target/debug/libtroupe_k2v_native.so" "$module.$$.so"
mv "$module.$$.so" "$module"
