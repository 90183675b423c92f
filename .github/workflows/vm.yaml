name: vm
on:
  schedule: [{cron: "0 3 * * 2"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  vm:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true}
    - run: sudo test/tools/preflight.sh qemu
    - run: make test-vm
