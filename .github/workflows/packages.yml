# Builds the packages and the images of a tag, and publishes them as a release: see docs/internals/releasing.md.
name: packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        machine: [ubuntu-26.04, ubuntu-26.04-arm, macos-26]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: .ci/install-tools
      - run: packaging/build-release "$GITHUB_REF_NAME"
      - run: PATH="$PWD/target/dist:$PATH" .ci/quick-start README.md
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ runner.os }}-${{ runner.arch }}
          path: target/packages/${{ github.ref_name }}
          if-no-files-found: error

  image:
    strategy:
      matrix:
        machine: [ubuntu-26.04, ubuntu-26.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: packaging/build-image "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ runner.arch }}
          path: target/images/${{ github.ref_name }}
          if-no-files-found: error

  # Only this job may write to the repository, and it runs nothing that was built.
  publish:
    needs: [packages, image]
    runs-on: ubuntu-26.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target/publish
          merge-multiple: true
      - run: sha256sum --check --strict SHA256SUMS-*
        working-directory: target/publish
      - name: Take the notes from the changelog, with links to the files of the tag
        shell: bash
        run: |
          files=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { inside = ($0 == heading); next } inside' CHANGELOG.md |
            sed -E "s|\]\(#|](CHANGELOG.md#|g; s|\]\(([^):]+)\)|]($files/\1)|g" >target/notes.md
      - run: gh release create "$GITHUB_REF_NAME" target/publish/* --verify-tag --title "Flowstone ${GITHUB_REF_NAME#v}" --notes-file target/notes.md
        env:
          GH_TOKEN: ${{ github.token }}
