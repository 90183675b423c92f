name: fuzz
on:
  schedule: [{cron: "0 3 * * 6"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
    - uses: actions/checkout@v4
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - run: make fuzz FUZZTIME=15m
    - uses: actions/upload-artifact@v4
      if: failure()
      with: {name: inputs, path: "**/testdata/fuzz"}
