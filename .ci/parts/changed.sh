# `.ci/run changed`: runs the parts of CI that a change can affect.

# Sets $changed_files to the files, committed or not, that differ from the merge base of HEAD and TROUPE_BASE.
find_changed_files() {
    local base=${TROUPE_BASE:-}
    [ -n "$base" ] || base=$(git rev-parse --verify --quiet origin/main || echo main)
    base=$(git merge-base HEAD "$base") || fail "set TROUPE_BASE to the commit or branch that your change builds on"
    mapfile -t changed_files < <(git diff --name-only --no-renames "$base" && git ls-files --others --exclude-standard)
    [ ${#changed_files[@]} -gt 0 ] || fail "nothing differs from $base: set TROUPE_BASE to an earlier commit"
}

# Prints the parts that test a file most directly. A file may match several patterns. The engine has no pattern, because
# `changed_tests` already runs the simulator's quick seeds, and `simulator_sample` would compile the engine a second
# time.
parts_for() { # FILE
    case $1 in
        *.rs | *Cargo.toml | Cargo.lock) echo lints docs ;;&
        *.py | *.js | *.mjs | *.ts | *.sh) echo script_lints ;;&
        *package.json | client/package.sh | client/python/pyproject.toml | client/python/hatch_build.py | client/rust/Cargo.toml) echo installs ;;&
        *Cargo.toml | Cargo.lock | deny.toml) echo licences one_build ;;&
        actors/engine/tests/simulator/*) echo simulator_sample ;;&
        src/admin/* | src/backup/* | src/cli/* | src/garage/* | src/node/* | tests/cluster/*) echo cluster ;;&
        src/admin/console/* | tests/console/* | tests/clients/python_js/launcher.py) echo console ;;&
        src/gateway/http/sigv4/* | tests/clients/signers/* | docs/how-to/clients.md) echo signers ;;&
        src/gateway/http/* | docs/k2v-openapi.json | tests/clients/openapi/*) echo openapi ;;&
        client/rust/* | client/cli/* | client/copy/* | client/local_copy/* | client/search/* | client/shell_word/* | tests/rust_client/* | tests/vectors/*) echo rust_client ;;&
        client/python/* | client/javascript/* | examples/notes/* | examples/groups/* | tests/clients/python_js/* | tests/clients/groups/* | tests/vectors/*) echo clients ;;&
        client/local_copy/* | client/bindings/*) echo clients ;;&
        # Code that several suites share. `changed_tests` runs the quick tests that use this code.
        tests/support/harness/* | tests/support/hostile_peer/*) echo cluster rust_client slow_tests ;;&
        tests/support/fakes/* | tests/support/in_memory_cluster/*) echo simulator_sample slow_tests ;;&
        tests/support/features/*) echo one_build ;;&
        tests/clients/python_js/proxy.py | tests/clients/python_js/cluster.py | tests/clients/python_js/behaviours/*) echo rust_client ;;&
        tests/clients/python_js/scripted/*) echo slow_tests ;;&
        deploy/* | tests/deploy/*) echo deployment metrics ;;&
        src/gateway/metrics/*) echo metrics ;;&
        src/gateway/edge/* | docs/how-to/proxy.md) echo proxies ;;&
        examples/fixtures/* | src/cli/dev.rs | deploy/image.toml) echo fixtures ;;&
        docs/how-to/monitor.md) echo metrics ;;&
        docs/* | */design/*.md) echo book ;;&
        */design/*.md) echo docs ;;&
        *.md) ! grep -qs 'tried by .ci/run' "$1" || echo doc_examples $(grep -qsE '^```(py|mjs)$' "$1" && echo clients) ;;
    esac
}

# Prints the workspace package that a file belongs to, if any. The root manifest and the lock file belong to all
# packages.
packages_of() { # FILE
    local folder
    if [[ $1 == Cargo.@(toml|lock) ]]; then
        cargo tree --locked --workspace --depth 0 --prefix none | awk 'NF { print $1 }'
        return
    fi

    folder=$(dirname "$1")
    until [ -e "$folder/Cargo.toml" ]; do
        folder=$(dirname "$folder")
    done
    # fuzz, client/bindings and tests/clients/* are separate workspaces, and only some files below the root belong to the root package.
    [[ $folder != @(fuzz|client/bindings*|tests/clients/*) && ($folder != . || $1 == @(*.rs|src/*|tests/golden/*)) ]] || return 0
    sed -n '/^\[package\]/,/^name/s/^name = "\(.*\)"/\1/p' "$folder/Cargo.toml"
}

# Runs tests/tidy, and the quick tests of the changed packages and of all packages that depend on them.
changed_tests() {
    local file package packages=()
    find_changed_files
    cargo test --workspace --test tidy
    mapfile -t packages < <(
        for file in "${changed_files[@]}"; do packages_of "$file"; done | sort -u | while read -r package; do
            cargo tree --locked --workspace --invert "$package" --prefix none
        done | sed -n 's/^\([^ ]*\) v[^ ]* (\/.*/--package=\1/p' | sort -u
    )
    [ ${#packages[@]} -eq 0 ] || cargo test --no-fail-fast "${packages[@]}"
}

# Runs the quick tests in parallel with the selected parts, and reports the other parts of CI as skipped.
run_changed() {
    local file part chosen parts= left_out=
    find_changed_files
    chosen=$(for file in "${changed_files[@]}"; do parts_for "$file"; done | xargs)
    for part in $(printf '%s\n' ${ci[*]:1} $ci_idle licences slow_tests simulator_sample | grep -vxF '|'); do
        if [[ " $chosen " == *" $part "* ]]; then
            parts+=" $part"
        else
            left_out+=" $part"
        fi
    done
    skip "the other parts of CI" "the change does not touch the files that they test most directly:$left_out"
    run_tier "" "tools formatting mutations_apply" "changed_tests | $parts"
}
