name: mutants
on:
  schedule: [{cron: "0 3 * * 0"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v4
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - run: make mutants
