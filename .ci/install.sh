# Installs the tools that the parts of CI need.

# Installs the tools for the later parts of CI. It runs in the background during the builds, and ignores failures,
# because each part reports its own missing tools.
packages() {
    local name
    provide_conda garage || true
    provide libfaketime tmux nginx caddy haproxy strace prometheus systemd nodejs node-aws4 || true
    provide mergerfs exfat-fuse exfatprogs ntfs-3g jq xz-utils zstd || true
    for name in blackbox deploy/kubernetes deploy/grafana clients/signers clients/openapi; do
        provide_python "$name" || true
    done
    provide_conda helm kubernetes-helm || true
    provide_conda traefik || true
    provide_current_caddy || true
    provide chromium node-typescript node-keyv esbuild node-yjs || true
    provide_python console || true
    provide_python clients/python_js || true
    provide_conda deno || true
    provide shellcheck || true
    provide_typescript || true
}

# Runs a command while holding the exclusive lock NAME.
locked() { # NAME COMMAND...
    {
        flock 9
        # A daemon that the command starts must not inherit the lock.
        "${@:2}" 9>&-
    } 9>"$shared/$1.lock"
}

# Runs a command, unless a command with the same NAME has already succeeded in this CI run.
once() { # NAME COMMAND...
    [ -e "$shared/$1.done" ] || { "${@:2}" && touch "$shared/$1.done"; }
}

# Installs the given Debian packages if they are missing. Fails if a package is still missing afterwards.
provide() { # PACKAGE...
    # Take the lock before checking, because a package that `packages` is still installing may already look installed.
    locked apt install_missing "$@"
}

install_missing() { # PACKAGE...
    local name missing=()
    for name; do
        is_installed "$name" || missing+=("$name")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    echo "installing ${missing[*]}"
    [ -e "$shared/apt-updated" ] || { apt-get update -qq && touch "$shared/apt-updated"; } || return
    # apt runs in its own session, so that dpkg is not interrupted when the CI run ends.
    DEBIAN_FRONTEND=noninteractive setsid --wait apt-get install -qq -y --no-install-recommends "${missing[@]}" \
        >/dev/null || return
    for name in "${missing[@]}"; do
        case $name in nginx | caddy | haproxy | prometheus | redis-server)
            # Stop the service, which Debian starts on installation.
            { systemctl disable --now "$name" || invoke-rc.d "$name" stop; } >/dev/null 2>&1 || true ;;
        esac
    done
    for name in "${missing[@]}"; do
        is_installed "$name" || return
    done
}

is_installed() { # PACKAGE
    case $1 in
        build-essential) command -v cc && command -v c++ && command -v make ;;
        python3-venv) python3 -c 'import ensurepip' ;;
        iproute2) command -v ip ;;
        exfat-fuse) command -v mount.exfat-fuse ;;
        exfatprogs) command -v mkfs.exfat ;;
        e2fsprogs) command -v mkfs.ext4 ;;
        xfsprogs) command -v mkfs.xfs ;;
        btrfs-progs) command -v mkfs.btrfs ;;
        qemu-system-x86) command -v qemu-system-x86_64 ;;
        busybox-static) command -v busybox && ! ldd "$(command -v busybox)" ;;
        libfaketime) compgen -G '/usr/lib/*/faketime/libfaketime.so.1' ;;
        prometheus) command -v prometheus && command -v promtool ;;
        systemd) command -v systemd-analyze ;;
        xz-utils) command -v xz ;;
        nodejs) command -v node ;;
        libjna-java) [ -e /usr/share/java/jna.jar ] ;;
        libgoogle-gson-java) [ -e /usr/share/java/gson.jar ] ;;
        node-typescript) command -v tsc ;;
        node-aws4) node -e 'require("aws4")' ;;
        node-keyv) node -e 'require("keyv")' ;;
        node-yjs) [ -d /usr/share/nodejs/yjs ] ;;
        *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

# Installs QEMU, BusyBox and a kernel for the tests in a virtual machine, and sets $TROUPE_TEST_KERNEL.
provide_machine() {
    [ "$(uname -m)" = x86_64 ] && provide qemu-system-x86 busybox-static && locked apt unpack_kernel \
        && export TROUPE_TEST_KERNEL=$shared/kernel
}

# Unpacks Debian's cloud kernel into $shared/kernel. Installing the package would change what this machine boots.
unpack_kernel() (
    [ ! -e "$shared/kernel/complete" ] || return 0
    [ -e "$shared/apt-updated" ] || { apt-get update -qq && touch "$shared/apt-updated"; } || return
    package=$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ { print $2 }')
    mkdir -p "$shared/kernel" && cd "$shared/kernel" && apt-get download -qq "$package" \
        && dpkg-deb --extract "$package"_*.deb . && rm "$package"_*.deb \
        && find . -name '*.ko.xz' -exec busybox unxz {} + && touch complete
)

# Sets $python to an interpreter with the packages of tests/FOLDER/requirements.txt.
provide_python() { # FOLDER
    local name=${1##*/}
    python=$shared/venv-$name/bin/python
    locked "venv-$name" install_python "$name" "$1"
}

install_python() { # NAME FOLDER
    [ -e "$shared/venv-$1/complete" ] || {
        python3 -m venv "$shared/venv-$1" \
            && "$python" -m pip install --quiet --no-compile --requirement "$root/tests/$2/requirements.txt" \
            && touch "$shared/venv-$1/complete"
    }
}

# Makes a binary available on the path, and installs it from conda-forge if it is missing.
provide_conda() { # BINARY [PACKAGE]
    PATH=$PATH:$shared/conda-$1/bin
    locked conda install_conda "$1" "${2:-$1}"
}

install_conda() { # BINARY PACKAGE
    command -v "$1" >/dev/null || {
        command -v micromamba >/dev/null \
            && micromamba create --quiet --yes --prefix "$shared/conda-$1" --channel conda-forge "$2"
    }
}

# Installs conda-forge's Caddy as $shared/conda-caddy/bin/caddy. The `caddy` on the path remains Debian's version, which
# is years older.
provide_current_caddy() {
    locked conda once caddy micromamba create --quiet --yes --prefix "$shared/conda-caddy" --channel conda-forge caddy
}

# Installs conda-forge's Node.js as $shared/conda-nodejs/bin/node. The `node` on the path remains the oldest version that
# the client supports, which has no `node:sqlite`.
provide_current_node() {
    locked conda once nodejs micromamba create --quiet --yes --prefix "$shared/conda-nodejs" --channel conda-forge 'nodejs>=26'
}

# Installs cargo-deny from conda-forge, or else builds it from source, which takes minutes.
provide_cargo_deny() {
    provide_conda cargo-deny || cargo install --quiet --locked --debug --target-dir "$scratch" cargo-deny
}

# Installs `docker compose` if it is missing, in the oldest version that docs/how-to/compose.md supports.
provide_compose() {
    ! docker compose version >/dev/null 2>&1 || return 0
    export DOCKER_CONFIG=$shared/compose
    locked conda once compose micromamba create --quiet --yes --prefix "$DOCKER_CONFIG" --channel conda-forge docker-compose=2.26 \
        && echo "{\"cliPluginsExtraDirs\": [\"$DOCKER_CONFIG/bin\"]}" >"$DOCKER_CONFIG/config.json"
}
