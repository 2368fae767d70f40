# Checks the clients for Windows, as far as that is possible on Linux. The server does not run on Windows.

# Checks that k2v-cli compiles for Windows without warnings, and runs the Python client's tests with Python for Windows
# under Wine.
windows() {
    check_for_windows
    python_under_wine
}

# Part of `windows`: runs `cargo check` on k2v-cli. Nothing is linked, because linking needs Microsoft's libraries.
check_for_windows() {
    local target=x86_64-pc-windows-msvc
    provide_cross_toolchain "the check of k2v-cli for Windows" || return 0
    # The C code of ring needs Microsoft's headers, so its build script is replaced. SQLite is not compiled either.
    with_cross_toolchain env LIBSQLITE3_SYS_USE_PKG_CONFIG=1 \
        cargo check --ignore-rust-version --locked --keep-going --package k2v-cli --target "$target" \
        --config "target.$target.ring_core_0_17_14_.rustc-cfg=[]" 2>&1 | tee "$scratch/output"
    ! grep -q '^warning: .* generated [0-9]* warning' "$scratch/output" || fail "the build for Windows has the warnings above"
}

# Part of `windows`: runs the Python client's tests under Wine. Like Windows, Wine cannot delete an open file, and has
# neither fork nor signals between processes.
python_under_wine() (
    local home=$scratch/python python=$scratch/windows-python suites=()
    if [ "$(uname -m)" != x86_64 ] || ! command -v micromamba >/dev/null || ! provide wine python3-venv; then
        skip "the Python client on Windows" "this needs x86-64, micromamba and Wine"
        return
    fi
    binaries

    CONDA_OVERRIDE_WIN=10 locked conda micromamba create --quiet --yes --prefix "$home" --platform win-64 --no-pyc \
        --channel conda-forge python=3.11
    python3 -m venv "$scratch/pip"
    "$scratch/pip/bin/pip" install --quiet --no-compile --platform win_amd64 --python-version 3.11 --only-binary :all: \
        --target "$home/Lib/site-packages" "$(grep '^httptools' tests/clients/python_js/requirements.txt)"
    cp tests/clients/python_js/dump_stacks.py "$home/Lib/site-packages/sitecustomize.py"

    # Under Wine, Python does not start if its output is a file, so the output goes through a pipe. OPENSSL_CONF is set
    # because this `openssl` has no configuration file.
    cat >"$python" <<END
#!/usr/bin/env bash
set -o pipefail
export WINEPATH='Z:$home/Library/bin' PYTHONPATH='Z:$root/client/python/src' OPENSSL_CONF=nul
wine '$home/python.exe' -B "\$@" 2>&1 | cat
END
    chmod +x "$python"

    start_wine
    TROUPE_TEST_DUMP_AT=0 "$python" -c 'import time; time.sleep(5)' | grep -F 'most recent call first' \
        || fail "a suite that times out under Wine would not print its stacks"
    add_python_suites "$python"
    python3 -B tests/clients/python_js/cluster.py "$binaries/troupe" "${suites[@]}"
)

# Starts Wine as Windows 10, with its files in $scratch. Wine's processes are killed when the calling shell exits.
start_wine() {
    export WINEPREFIX=$scratch/wine WINEDEBUG=-all TMPDIR=$scratch
    # Wine would otherwise offer to download .NET and a browser, and add entries to the user's menus.
    export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
    mkdir "$WINEPREFIX"

    # Use `wineserver --kill`, because an ordinary signal would leave Wine's services running. If the part is killed,
    # the server exits after ten idle minutes.
    wineserver --persistent=600
    trap 'wineserver --kill' EXIT
    wine reg add 'HKCU\Software\Wine' /v Version /d win10 /f
}
