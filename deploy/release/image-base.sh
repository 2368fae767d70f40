#!/usr/bin/env bash
# Writes the base of a release's container image to standard output as a tar file. The base contains Debian's C library,
# a shell and the core utilities.
#
#   deploy/release/image-base.sh ARCHITECTURE
set -euo pipefail

# This hook writes dpkg's list of packages, which vulnerability scanners read. It also removes the build machine's host
# name and resolver configuration, which mmdebstrap copies into the image.
# shellcheck disable=SC2016
finish='cd "$1"
    for deb in var/cache/apt/archives/*.deb; do
        dpkg-deb --field "$deb" && printf "Status: install ok installed\n\n"
    done >var/lib/dpkg/status
    rm -rf etc/hostname etc/resolv.conf usr/share/info usr/share/locale usr/share/man usr/lib/*/gconv
    find usr/share/doc -type f ! -name copyright -delete
    printf "root:x:0:0::/:/bin/sh\ntroupe:x:10001:10001::/var/lib/troupe:/bin/sh\n" >etc/passwd
    printf "root:x:0:\ntroupe:x:10001:\n" >etc/group'
mmdebstrap --quiet --variant extract --architectures "$1" --include base-files,coreutils,dash,libc6,libgcc-s1 \
    --extract-hook "$finish" bookworm -
