# The gate for each change. For a tag, or by hand, also the programs of a release, and the long tier with them.
#
# The runner is a disposable Debian machine that runs jobs as root, with git, Node.js, rustup, micromamba and docker.
# Only pushes start this workflow, because jobs have the whole machine.
name: CI
on:
  push:
  workflow_dispatch:
jobs:
  checks:
    runs-on: self-hosted
    timeout-minutes: 300
    env:
      TROUPE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/src/commit/${{ github.sha }}
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The long tier builds the last release too.
          fetch-depth: 0
          persist-credentials: false
      - run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup target add aarch64-unknown-linux-gnu
      - run: .ci/run
      - id: long
        if: startsWith(github.ref, 'refs/tags/') || github.event_name == 'workflow_dispatch'
        run: deploy/release.sh programs && TROUPE_TEST_STAGED=1 .ci/run long
      - if: steps.long.outcome == 'success'
        uses: forgejo/upload-artifact@v4
        with:
          name: release
          path: target/artefacts
          if-no-files-found: error
