name: mutants
on:
  schedule: [{cron: "0 3 * * 0"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 240 # the mutants run one at a time, and need an estimated 80 CPU-minutes
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true}
    - run: sudo env "PATH=$PATH" HOME=/root make mutants # some mutants need a kernel test
  # Tests that affect each other rarely fail in the fixed order of "make test", so shuffle them, and run many at once.
  shuffle:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true}
    - run: GOMAXPROCS=16 make test ARGS='-shuffle=on -parallel=64'
