# Lints and type-checks Python, JavaScript and shell scripts.
# shellcheck shell=bash disable=SC2154 # .ci/run and the other parts set the variables.

# Runs a linter on each file that .ci/unchecked-files does not list, and a type checker too unless the file is a test.
script_lints() {
    local file python_files=() javascript_files=() shell_files=()
    while IFS= read -r file; do
        [ -f "$file" ] || continue
        case $file in
            *.py) python_files+=("$file") ;;
            *.js | *.mjs | *.ts) javascript_files+=("$file") ;;
            *.sh) shell_files+=("$file") ;;
            *) ! head -n 1 "$file" | grep -qaE '^#!.*\b(ba)?sh\b' || shell_files+=("$file") ;;
        esac
    done < <(git ls-files --cached --others --exclude-standard | grep -vxFf .ci/unchecked-files)

    [ ${#shell_files[@]} -eq 0 ] || check_shell "${shell_files[@]}"
    [ ${#python_files[@]} -eq 0 ] || check_python "${python_files[@]}"
    [ ${#javascript_files[@]} -eq 0 ] || check_javascript "${javascript_files[@]}"
}

check_shell() { # FILE...
    if ! provide shellcheck; then
        skip "linting shell scripts" "apt cannot install ShellCheck"
        return
    fi
    shellcheck "$@"
}

check_python() { # FILE...
    local file config=client/python/pyproject.toml
    if ! provide_python clients/python_js; then
        skip "linting Python" "pip cannot install ruff and mypy here"
        return
    fi
    "$python" -m ruff check --no-cache --quiet --config "$config" "$@"
    # The parts `clients` and `adapters` check the types of the Python client. Scripts may share a module name, so each
    # script is checked alone.
    for file in $(without_tests "$@" | grep -v '^client/python/'); do
        MYPYPATH=client/python/src "$python" -m mypy --config-file "$config" --cache-dir "$scratch/mypy" \
            --follow-imports silent "$file"
    done
}

check_javascript() { # FILE...
    local sources
    if ! provide_conda deno || ! provide_typescript; then
        skip "linting JavaScript" "micromamba cannot install Deno and TypeScript"
        return
    fi
    DENO_DIR=$scratch/deno DENO_NO_UPDATE_CHECK=1 NO_COLOR=1 deno lint --config client/javascript/deno.json "$@"

    mapfile -t sources < <(without_tests "$@")
    [ ${#sources[@]} -gt 0 ] || return 0
    "$tsc" --allowJs --checkJs --strict --noEmit --target es2023 --module nodenext --lib esnext,dom,dom.iterable \
        "${sources[@]}" >"$scratch/types" || grep -q 'error TS' "$scratch/types"
    # tsc also reports errors in the unchecked files that these files import.
    ! grep 'error TS' "$scratch/types" | grep -vFf <(sed '/^#/d; s/$/(/' .ci/unchecked-files) \
        || fail "these types do not check"
}

without_tests() { # FILE...
    printf '%s\n' "$@" | grep -vE '(^|/)tests/' || true
}

# Sets $tsc to conda-forge's TypeScript. The `tsc` on the path remains Debian's older version, which checks that the
# client's declarations also work there.
provide_typescript() {
    # The script in `bin` works only in an activated environment.
    tsc=$shared/conda-typescript/lib/node_modules/typescript/bin/tsc
    locked conda once typescript micromamba create --quiet --yes --prefix "$shared/conda-typescript" --channel conda-forge typescript
}
