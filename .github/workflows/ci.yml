# Runs CI for each change. For a tag, for a manual run and once a week, it also builds the release binaries and runs
# long CI with them. On macOS, it builds the binaries and runs a new user's first steps. It checks the advisories daily,
# because new advisories appear without any change to this repository.
name: CI
on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 3 * * 0"
    - cron: "43 4 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  checks:
    if: github.event.schedule != '43 4 * * *'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      TROUPE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - uses: actions/checkout@v4
        with:
          # Fetch the whole history, because long CI also builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup target add aarch64-unknown-linux-gnu
          rustup component add llvm-tools
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring
      # Tags do not use the cache, so that a release is built only from its source.
      - id: cache
        if: ${{ !startsWith(github.ref, 'refs/tags/') }}
        uses: actions/cache/restore@v4
        with:
          path: |
            ~/.cargo/registry
            target/debug
            target/checked
          key: gate-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml') }}
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run
      # Cache only the dependencies. Cargo compares modification times, so a new checkout rebuilds the workspace anyway.
      - id: trim
        if: github.ref == 'refs/heads/main' && github.event_name == 'push' && steps.cache.outputs.cache-hit != 'true'
        run: |
          sudo chown -R "$USER" target ~/.cargo
          cargo clean --workspace --profile dev
          cargo clean --workspace --profile checked
      - if: steps.trim.outcome == 'success'
        uses: actions/cache/save@v4
        with:
          path: |
            ~/.cargo/registry
            target/debug
            target/checked
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - id: long
        if: startsWith(github.ref, 'refs/tags/') || github.event_name == 'workflow_dispatch' || github.event_name == 'schedule'
        run: sudo --preserve-env env "PATH=$PATH" sh -c 'deploy/release.sh binaries && TROUPE_TEST_STAGED=1 .ci/run long'
      - if: steps.long.outcome == 'success'
        uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artefacts
          if-no-files-found: error
  macos:
    if: github.event.schedule != '43 4 * * *'
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      - run: cargo build --locked
      - run: tests/platforms/first-steps.sh target/debug
  # Builds and tests the Python client with its native module. deploy/release.sh builds the wheels for Linux.
  wheels:
    if: github.event.schedule != '43 4 * * *'
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-15, platform: macosx_11_0_arm64 }
          - { runner: windows-2025, platform: win_amd64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
      TROUPE_K2V_PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      - run: |
          cp LICENSE client/python
          python -m pip wheel --no-deps --wheel-dir wheels ./client/python
          python -m pip install wheels/*-abi3-*.whl
          python client/python/tests/test_local_copy.py
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.platform }}
          path: wheels
          if-no-files-found: error
  advisories:
    if: github.event.schedule == '43 4 * * *'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      # Fail if the part is skipped because RustSec's database is unreachable, since the job would then check nothing.
      - shell: bash
        run: |
          .ci/run advisories | tee advisories.log
          if grep -q '^skipped: ' advisories.log; then exit 1; fi
