# The gate for each change. For a tag, or by hand, also the programs of a release, and the long tier with them.
name: CI
on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      TROUPE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The long tier builds the last release too.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup target add aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run
      - id: long
        if: startsWith(github.ref, 'refs/tags/') || github.event_name == 'workflow_dispatch'
        run: sudo --preserve-env env "PATH=$PATH" sh -c 'deploy/release.sh programs && TROUPE_TEST_STAGED=1 .ci/run long'
      - if: steps.long.outcome == 'success'
        uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artefacts
          if-no-files-found: error
