# Runs CI for each change. For a tag, for a manual run and once a week, it also builds the release binaries and runs
# long CI with them. It checks the advisories daily, because new advisories appear without any change to this
# repository.
#
# The runner is a disposable Debian machine that runs jobs as root, with git, Node.js, rustup, micromamba and docker.
# Pull requests do not start this workflow, because a job has full control of the machine.
name: CI
on:
  push:
  schedule:
    - cron: "17 3 * * 0"
    - cron: "43 4 * * *"
  workflow_dispatch:
jobs:
  checks:
    if: github.event.schedule != '43 4 * * *'
    runs-on: self-hosted
    timeout-minutes: 480
    env:
      TROUPE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/src/commit/${{ github.sha }}
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - uses: actions/checkout@v4
        with:
          # Fetch the whole history, because long CI also builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup target add aarch64-unknown-linux-gnu
          rustup component add llvm-tools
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
      - run: .ci/run
      # Cache only the dependencies. Cargo compares modification times, so a new checkout rebuilds the workspace anyway.
      - id: trim
        if: github.ref == 'refs/heads/main' && github.event_name == 'push' && steps.cache.outputs.cache-hit != 'true'
        run: |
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
        run: deploy/release.sh binaries && TROUPE_TEST_STAGED=1 .ci/run long
      - if: steps.long.outcome == 'success'
        uses: forgejo/upload-artifact@v4
        with:
          name: release
          path: target/artefacts
          if-no-files-found: error
  advisories:
    if: github.event.schedule == '43 4 * * *'
    runs-on: self-hosted
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      # Fail if the part is skipped because RustSec's database is unreachable, since the job would then check nothing.
      - shell: bash
        run: |
          .ci/run advisories | tee advisories.log
          if grep -q '^skipped: ' advisories.log; then exit 1; fi
