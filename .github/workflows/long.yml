# The parts of `.ci/run --release`, side by side. A skip does not fail a job, so a release needs the table of .ci/release.
name: long checks

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  dist:
    runs-on: ubuntu-26.04
    timeout-minutes: 150
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: echo "parts=$(.ci/run --list | jq -Rnc '[inputs | split(" ")[0]] - ["dist"]')" >>"$GITHUB_OUTPUT"
      - uses: ./.github/actions/toolchains
      - run: .ci/install-tools
      - run: .ci/run --release dist
      - uses: actions/upload-artifact@v7
        with:
          name: program
          path: target/ci/flowstone
          if-no-files-found: error
          retention-days: 7

  part:
    needs: dist
    runs-on: ubuntu-26.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.dist.outputs.parts) }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: program
          path: target/ci
      # An artifact loses its mode.
      - run: chmod +x target/ci/flowstone
      - uses: ./.github/actions/toolchains
      - run: .ci/install-tools "$PART"
        env:
          PART: ${{ matrix.part }}
      - run: .ci/run --release "$PART"
        env:
          PART: ${{ matrix.part }}
          FLOWSTONE: target/ci/flowstone
