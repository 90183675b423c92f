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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true}
    - run: make fuzz FUZZTIME=10m # for each target in turn, so the timeout allows for about 30 targets
    - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
      if: failure()
      with: {name: inputs, path: "**/testdata/fuzz"}
