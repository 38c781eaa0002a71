# Runs .ci/run, which calls the same `make` targets as a contributor does.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      # Nothing is compiled twice, and the incremental data would fill the runner's disk.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          # The compatibility tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - name: Install Rust
        run: rustup toolchain install 1.100 --component clippy,rustfmt && rustup default 1.100
      - name: Cache RocksDB and the tools
        uses: actions/cache@v5
        with:
          path: ~/.cache/standin
          key: standin-${{ hashFiles('Cargo.lock', 'scripts/rocksdb', 'scripts/tools.sh') }}
      # The tests of mounts and network namespaces need root.
      - name: Check and test
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      - name: Make the cache readable
        run: sudo chown -R "$USER" ~/.cache/standin
