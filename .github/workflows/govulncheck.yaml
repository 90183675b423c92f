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
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.26", check-latest: true}
    - run: go install golang.org/x/vuln/cmd/govulncheck@latest
    - run: for os in linux windows; do GOOS=$os govulncheck ./cmd/unstale; done
