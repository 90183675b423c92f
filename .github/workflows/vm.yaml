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
    - uses: actions/checkout@v4
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - run: sudo test/tools/preflight.sh qemu
    - run: make test-vm
