name: govulncheck
on:
  schedule: [{cron: "0 3 * * 1"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: stable, cache: false} # the latest govulncheck can need a newer Go than unstale does
    - run: go install golang.org/x/vuln/cmd/govulncheck@latest
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true} # check the standard library of a release
    - run: for os in linux windows; do GOOS=$os govulncheck ./cmd/unstale; done
