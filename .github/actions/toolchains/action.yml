name: toolchains
description: Selects the versions of Python, Go and Node.js that the checks need. .ci/install-tools installs the rest.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version-file: .python-version
    - uses: actions/setup-go@v7
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v7
      with:
        node-version: 26
