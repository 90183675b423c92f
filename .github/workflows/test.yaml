name: test
on:
  push: {branches: [main]}
  pull_request:
  workflow_call:
permissions: {contents: read}
jobs:
  make:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      # .ci/run has the same targets.
      matrix:
        include:
        - {target: lint}
        - {target: test}
        - {target: test-chart}
        - {target: test-advice}
        - {target: test-compat}
        - {target: test-release}
        # These install packages, or use the kernel's tables and namespaces.
        - {target: test-race, root: true}
        - {target: test-kernel, root: true}
        - {target: test-alerts, root: true}
        - {target: test-browser, root: true}
        - {target: test-windows, root: true}
        - {target: test-dockerfile, root: true}
        - {target: test-push, root: true}
        - {target: e2e, root: true}
    env:
      TARGET: ${{ matrix.target }}
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with: {fetch-depth: 0} # the version comes from the tags
    # setup-go's own cache has one key for all jobs, so it would hold only what the fastest job has compiled.
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      id: go
      with: {go-version: "1.27", check-latest: true, cache: false}
    - name: Put Go's caches, the test control plane and the tools in one directory
      run: |
        mkdir -p ~/cache
        printf '%s\n' "GOCACHE=$HOME/cache/build" "GOMODCACHE=$HOME/cache/modules" "UNSTALE_CACHE=$HOME/cache/unstale" >>"$GITHUB_ENV"
    - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
      with:
        path: ~/cache
        key: ${{ matrix.target }}-go${{ steps.go.outputs.go-version }}-${{ hashFiles('**/go.sum', 'test/**/*.sh', 'test/tools/controlplane/*.go') }}
    - if: ${{ !matrix.root }}
      run: make "$TARGET"
    # Wine rejects a cached prefix of another owner, and the cache action cannot read all of root's files.
    - if: ${{ matrix.root }}
      run: |
        sudo chown -R root: ~/cache
        sudo --preserve-env=GOCACHE,GOMODCACHE,UNSTALE_CACHE env "PATH=$PATH" HOME=/root make "$TARGET"
        sudo chown -R "$USER": ~/cache
