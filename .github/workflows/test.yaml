name: test
on:
  push: {branches: [main]}
  pull_request:
  workflow_call:
permissions: {contents: read}
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@v4
      with: {fetch-depth: 0} # the version comes from the tags
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - uses: actions/cache@v4 # the test control plane and tools
      with:
        path: ~/.cache/unstale
        key: tools-${{ hashFiles('test/tools/**') }}
    # The kernel and end-to-end tests require root.
    - run: sudo env "PATH=$PATH" "UNSTALE_CACHE=$HOME/.cache/unstale" HOME=/root bash .ci/run
