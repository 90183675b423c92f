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
    - uses: actions/checkout@v4
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - run: go install golang.org/x/vuln/cmd/govulncheck@latest
    - run: for os in linux windows; do GOOS=$os govulncheck ./cmd/unstale; done
