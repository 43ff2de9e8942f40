# What every change must pass.
name: checks

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: .ci/install-tools
      # Keeps the built libraries and cargo-deny. Its key has Cargo.lock and the toolchain, so it follows their installation.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/install-tools --cargo-deny
      - run: .ci/run

  quick-start:
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-26.04-arm, macos-26]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: .ci/install-tools
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo build --locked --profile try --workspace --bin flowstone
      - run: PATH="$PWD/target/try:$PATH" .ci/quick-start README.md
      - run: PATH="$PWD/target/try:$PATH" .ci/quick-start docs/start/quickstart.md
      - run: cargo test --locked --profile try --package flowstone-platform
