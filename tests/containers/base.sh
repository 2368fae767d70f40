#!/usr/bin/env bash
# Makes the base images of these tests from Debian packages, without an image registry. Keeps an image that exists.
#
#   tests/containers/base.sh KIND...      `minimal` is troupe-test-base:bookworm, `systemd` is troupe-test-systemd:bookworm
set -euo pipefail

scratch=$(mktemp -d)
# An interrupted debootstrap may leave /proc mounted below the folder.
trap 'rm -rf --one-file-system "$scratch"' EXIT

make_image() { # IMAGE DEBOOTSTRAP-OPTION...
    ! docker image inspect "$1" >/dev/null 2>&1 || return 0
    command -v debootstrap >/dev/null || { echo "debootstrap is missing: apt-get install debootstrap" >&2; exit 1; }
    debootstrap --variant=minbase "${@:2}" bookworm "$scratch/base" >"$scratch/log" 2>&1 \
        || { tail -20 "$scratch/log" >&2; exit 1; }
    tar --directory "$scratch/base" --create . | docker import - "$1" >/dev/null
    rm -rf --one-file-system "$scratch/base"
}

for kind; do
    case $kind in
        minimal) make_image troupe-test-base:bookworm ;;
        systemd) make_image troupe-test-systemd:bookworm --include=systemd,systemd-sysv,curl,openssl,ca-certificates ;;
        *) echo "there is no base image \`$kind\`: use minimal or systemd" >&2 && exit 2 ;;
    esac
done
