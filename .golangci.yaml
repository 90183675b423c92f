version: "2"

run:
  build-tags: [grpcnotrace, kernel, chart, alerts, browser, advice, e2e, wine]

linters:
  default: standard
  enable:
    - copyloopvar
    - depguard
    - errorlint
    - gocritic
    - gocyclo
    - misspell
    - nolintlint
    - revive
    - unconvert
  exclusions:
    presets: [std-error-handling]
    rules:
      # Tests ignore teardown errors, and format errors that may be nil.
      - path: (_test\.go$|^test/)
        linters: [errcheck, errorlint]
      # A test's table of cases counts as one function.
      - path: (_test\.go$|^test/)
        linters: [gocyclo]
  settings:
    gocyclo:
      min-complexity: 30
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022] # the defaults, without refactoring hints
    misspell:
      locale: US
    revive:
      rules:
        - name: exported
        - name: package-comments
    nolintlint:
      require-explanation: true
      require-specific: true
    # The package layers of ARCHITECTURE.md. Tests and test/ may import any package.
    depguard:
      rules:
        leaves:
          list-mode: lax
          files:
            - "${config-path}/api/**"
            - "${config-path}/status/document/**"
            - "${config-path}/deploy/*.go"
            - "${config-path}/deploy/oci/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api/v1alpha1
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        # None of the next three imports another.
        status:
          list-mode: lax
          files:
            - "${config-path}/status/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        gossip:
          list-mode: lax
          files:
            - "${config-path}/gossip/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/gossip
            - github.com/unstale/unstale/internal
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        dataplane:
          list-mode: lax
          files:
            - "${config-path}/dataplane/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/dataplane
            - github.com/unstale/unstale/internal
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        # Neither of the next two imports the other.
        agent:
          list-mode: lax
          files:
            - "${config-path}/agent/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/agent
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/dataplane
            - github.com/unstale/unstale/gossip
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        diagnosis:
          list-mode: lax
          files:
            - "${config-path}/diagnosis/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/diagnosis
            - github.com/unstale/unstale/internal/phrase
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        # The layers within the folders.
        status-kube:
          list-mode: lax
          files:
            - "${config-path}/status/kube/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api/v1alpha1
            - github.com/unstale/unstale/internal
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        below-sweep:
          list-mode: lax
          files:
            - "${config-path}/agent/noderecovery/**"
            - "${config-path}/diagnosis/storage/**"
            - "${config-path}/status/entries/**"
            - "${config-path}/status/liveness/**"
            - "${config-path}/status/objects/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status$
            - github.com/unstale/unstale/status/document
            - github.com/unstale/unstale/status/kube
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        diagnosis-stuck:
          list-mode: lax
          files:
            - "${config-path}/diagnosis/stuck/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api/verdict
            - github.com/unstale/unstale/diagnosis/storage
            - github.com/unstale/unstale/status/document
            - github.com/unstale/unstale/status/kube
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        # The scrubber reaches the code for a network plugin only through package writer.
        dataplane-scrub:
          list-mode: lax
          files:
            - "${config-path}/dataplane/scrub/**"
            - "!$test"
          deny:
            - {pkg: github.com/unstale/unstale/dataplane/hns, desc: use package writer}
            - {pkg: github.com/unstale/unstale/dataplane/npm, desc: use package writer}
        agent-local:
          list-mode: lax
          files:
            - "${config-path}/agent/config/**"
            - "${config-path}/agent/kernel/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/agent/config
            - github.com/unstale/unstale/agent/noderecovery
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/dataplane
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        # Ownership is passed in, so the controller does not depend on gossip or the election.
        agent-controller:
          list-mode: lax
          files:
            - "${config-path}/agent/controller/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        agent-election:
          list-mode: lax
          files:
            - "${config-path}/agent/election/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/gossip
            - github.com/unstale/unstale/internal
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        agent-telemetry:
          list-mode: lax
          files:
            - "${config-path}/agent/telemetry/**"
            - "!$test"
          deny:
            - {pkg: github.com/unstale/unstale/agent/server, desc: see the layers in ARCHITECTURE.md}
        test-helpers:
          list-mode: lax
          files:
            - "$all"
            - "!${config-path}/test/**"
            - "!$test"
          deny:
            - {pkg: github.com/unstale/unstale/test, desc: only tests may import test helpers}
        printer:
          list-mode: lax
          files:
            - "${config-path}/cmd/unstale/printer/**"
            - "!$test"
          allow:
            - github.com/unstale/unstale/agent/config
            - github.com/unstale/unstale/agent/noderecovery
            - github.com/unstale/unstale/api
            - github.com/unstale/unstale/diagnosis
            - github.com/unstale/unstale/internal/nesting
            - github.com/unstale/unstale/internal/phrase
            - github.com/unstale/unstale/status
          deny:
            - {pkg: github.com/unstale/unstale, desc: see the layers in ARCHITECTURE.md}
        client-go:
          list-mode: lax
          files:
            - "$all"
            - "!${config-path}/status/**"
            - "!${config-path}/agent/**"
            - "!${config-path}/diagnosis/**"
            - "!${config-path}/cmd/**"
            - "!${config-path}/test/**"
            - "!$test"
          deny:
            - {pkg: k8s.io/client-go, desc: this package must not call the API server}
        memberlist:
          list-mode: lax
          files:
            - "$all"
            - "!${config-path}/gossip/**"
            - "!${config-path}/test/**"
            - "!$test"
          deny:
            - {pkg: github.com/hashicorp/memberlist, desc: use package gossip}
        # Keeps go-containerregistry out of the unstale binary.
        image-tooling:
          list-mode: lax
          files:
            - "$all"
            - "!${config-path}/deploy/image/**"
            - "!${config-path}/deploy/oci/**"
            - "!${config-path}/deploy/push/**"
            - "!${config-path}/test/**"
            - "!$test"
          deny:
            - {pkg: github.com/google/go-containerregistry, desc: only the image tooling may import it}
            - {pkg: github.com/unstale/unstale/deploy/oci, desc: only the image tooling may import it}
        kernel:
          list-mode: lax
          files:
            - "$all"
            - "!${config-path}/dataplane/**"
            - "!${config-path}/test/**"
            - "!$test"
          deny:
            - {pkg: github.com/cilium/ebpf, desc: use package dataplane}
            - {pkg: github.com/vishvananda/netlink, desc: use package dataplane}
            - {pkg: github.com/Microsoft/hnslib, desc: use package dataplane}

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
