# The test control plane and third-party tools are built once and cached outside the checkout, in $UNSTALE_CACHE,
# $XDG_CACHE_HOME/unstale or ~/.cache/unstale.

.DEFAULT_GOAL := help
.PHONY: help build licenses image push chart release demo test test-all test-race test-kernel test-chart test-alerts test-browser \
	test-advice test-compat test-dockerfile test-push test-windows test-release e2e lint generate screenshots bench bench-kernel mutants \
	fuzz cover test-vm controlplane clean

# A commit tagged vX.Y.Z is a release. Any other commit yields a snapshot. Set TAG if the commit has several tags.
TAG     := $(shell git describe --tags --exact-match --match 'v[0-9]*' 2>/dev/null)
# --abbrev is fixed because git's default depends on the size of the clone, and builds must be reproducible.
VERSION := $(shell git describe --tags --match '$(or $(TAG),*)' --always --dirty --abbrev=12 2>/dev/null || echo dev)
COMMIT  := $(shell git rev-parse --verify HEAD 2>/dev/null || echo unknown)
DATE    := $(shell TZ=UTC0 git log -1 --date=format-local:%Y-%m-%dT%H:%M:%SZ --format=%cd 2>/dev/null || echo unknown)
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT) -X main.date=$(DATE)

# All targets use the same flags, so that they share the build cache. Binaries are stripped, so DWARF generation is off.
# grpcnotrace drops gRPC's request tracing (golang.org/x/net/trace), which unstale does not use.
export GOFLAGS := $(shell go env GOFLAGS 2>/dev/null) -trimpath -buildvcs=false -tags=grpcnotrace -gcflags=all=-dwarf=false
export CGO_ENABLED := 0
export MAKECMDGOALS # used in the hints of test/tools/preflight.sh

CONTROLLER_GEN = "$$(test/tools/tool.sh controllergen)" paths=./api/v1alpha1
CRDS = deploy/chart/unstale/crds
BUILD = go build -ldflags "$(LDFLAGS)"

RELEASE := $(or $(TAG:v%=%),0.0.0-dev)
IMAGE_TAG = $(or $(TAG),dev)
CHART   = bin/unstale-$(RELEASE).tgz
RELEASE_TOOL = GOFLAGS=-trimpath go tool -modfile=test/tools/release/go.mod

# REPOSITORY is the GitHub repository that a release is published in. Registries accept only lowercase paths.
REPOSITORY = unstale/unstale
REGISTRY = ghcr.io/$(shell echo '$(patsubst %/,%,$(dir $(REPOSITORY)))' | tr A-Z a-z)
# RETARGET points the chart and the manifests to the image and the documentation of this build.
RETARGET = sed -e 's|ghcr.io/unstale/|$(REGISTRY)/|g' -e 's|github.com/unstale/unstale|github.com/$(REPOSITORY)|g'

ARCHITECTURES = amd64 arm64
ARCHIVE = bin/unstale-image.tar
LAYOUT  = $(ARCHIVE).d
IMAGE   = $(REGISTRY)/unstale:$(IMAGE_TAG)

# K8S selects the Kubernetes version; see test/tools/controlplane/build.sh. By default, tests accept any prebuilt version.
# e2e uses the pinned one, which is the newest that unstale supports. Its kubelet is built from source. A server that is built
# from source is compiled without inlining, so publish no benchmark that ran on one.
PINNED_VERSION = $(shell awk '$$1 == "k8s.io/kubernetes" { print $$2; exit }' test/tools/controlplane/go.mod)
e2e: export K8S ?= $(PINNED_VERSION)
COMPAT_VERSIONS = v1.30 v1.34 $(PINNED_VERSION)

CONTROLPLANE = UNSTALE_CONTROLPLANE="$$(test/tools/controlplane/build.sh)"
# GOGC=300 trades memory for CPU time in the tests and their API servers.
TEST_ENV = GOGC=300 $(CONTROLPLANE)
# -count=1 disables the test cache, which misses files that only a subprocess reads. "make lint" includes vet.
TEST_FLAGS = -count=1 -vet=off -timeout 30m $(ARGS)
# Tests that need more than Go have one of these build tags, and run in the target test-TAG.
TEST_TAGS = -tags=grpcnotrace,kernel,chart,alerts,browser
LONGEST_PACKAGES = ./test/integration/simulation ./cmd/unstale/app ./status/sweep
KERNEL_TOOLS = root ip ipset conntrack iptables nft containerd
RACE_PACKAGES = ./agent ./agent/kernel ./agent/server ./dataplane/cri ./dataplane/scrub ./gossip/... \
	./status/liveness ./agent/noderecovery ./status/sweep ./test/integration/simulation
comma := ,

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' Makefile

build: ## Build bin/unstale
	@test/tools/preflight.sh go
	@echo "Building bin/unstale.$(if $(wildcard bin/unstale),, The first build takes about 2 minutes.)" >&2
	@$(BUILD) -o bin/unstale ./cmd/unstale

licenses: ## Collect the licenses of all dependencies (bin/LICENSES)
	@mkdir -p bin && deploy/licenses.sh >bin/LICENSES

image: licenses ## Build the amd64 and arm64 image without a container engine (bin/unstale-image.tar)
	@test/tools/preflight.sh go
	@for arch in $(ARCHITECTURES); do \
		echo "Building unstale for linux/$$arch." >&2; \
		GOOS=linux GOARCH=$$arch $(BUILD) -o $(ARCHIVE:.tar=-$$arch) ./cmd/unstale || exit; done
	@go run ./deploy/image -licenses bin/LICENSES -o $(ARCHIVE) -name $(IMAGE) -source https://github.com/$(REPOSITORY) \
		-version "$(VERSION)" -commit "$(COMMIT)" -date "$(DATE)" \
		$(foreach arch,$(ARCHITECTURES),$(arch)=$(ARCHIVE:.tar=-$(arch)))

# The name and the login are checked first, because building the image takes minutes.
push: ## Build the image and upload it to a registry, without a container engine (IMAGE=REGISTRY/unstale:dev)
	@test "$(origin IMAGE)" != file || { echo "Name the image on the command line of make: make push IMAGE=REGISTRY/unstale:dev" >&2; exit 1; }
	@test/tools/preflight.sh go
	@go run ./deploy/push "$(IMAGE)"
	@$(MAKE) --no-print-directory image
	@rm -rf $(LAYOUT) && mkdir $(LAYOUT) && tar -xf $(ARCHIVE) -C $(LAYOUT)
	@go run ./deploy/push "$(IMAGE)" $(LAYOUT)
	@rm -r $(LAYOUT)

# Equivalent to "helm package", but reproducible: files carry the commit date.
chart: ## Package the Helm chart (bin/unstale-VERSION.tgz)
	@rm -rf bin/chart bin/unstale-*.tgz && mkdir -p bin/chart && cp -R deploy/chart/unstale bin/chart
	@sed -e 's/^version:.*/version: $(RELEASE)/' -e 's/^appVersion:.*/appVersion: $(IMAGE_TAG)/' deploy/chart/unstale/Chart.yaml >bin/chart/unstale/Chart.yaml
	@find bin/chart -type f -exec $(RETARGET) -i {} +
	@tar -C bin/chart --sort=name --owner=0 --group=0 --numeric-owner --mode=u+rw,go=r,a+X --mtime='$(DATE)' -cf - unstale | gzip -n >$(CHART)

# The release's description is the first section of CHANGELOG.md, with absolute links to the files at the release's commit.
release: image chart ## Build all release artifacts in bin (PUBLISH=1 also signs and publishes them)
	@rm -rf bin/manifests && mkdir -p bin/manifests
	@for file in setup unstale; do $(RETARGET) -e 's/unstale:dev"$$/unstale:$(IMAGE_TAG)"/' -e 's/version: dev$$/version: $(IMAGE_TAG)/' deploy/manifests/$$file.yaml >bin/manifests/$$file.yaml; done
	@echo $(REGISTRY) >bin/registry
	@awk '/^## / { section++; next } section == 1' CHANGELOG.md | \
		sed -E 's|\]\(([^):]+)\)|](https://github.com/$(REPOSITORY)/blob/$(COMMIT)/\1)|g' >bin/release-notes.md
	@goreleaser=$$($(RELEASE_TOOL) -n goreleaser) || exit; \
	REPOSITORY="$(REPOSITORY)" RELEASE="$(RELEASE)" LDFLAGS="$(LDFLAGS)" GORELEASER_CURRENT_TAG="$(TAG)" \
	"$$goreleaser" release --clean --release-notes bin/release-notes.md $(if $(TAG),,--snapshot) $(if $(PUBLISH),,--skip=publish$(comma)sign)

demo: build controlplane ## Run five agents against a local API server (ARGS=--keep leaves it running)
	@$(CONTROLPLANE) go run ./test/demo $(ARGS)

# "go list -export" compiles the tests without running them, so that no test competes with the compiler. go test starts
# packages in the order of its arguments. Many tests wait for a server or a grace period, so four packages must run at once to
# keep two cores busy. Each of their processes gets a quarter of the cores, because idle threads would waste a fifth of the time
# on waking each other. gotestsum would take TEST_DIRECTORY for another package.
test: ## Run the tests that need only Linux, Go, git and make (ARGS is passed to go test)
	@test/tools/preflight.sh linux go
	@test/tools/controlplane/build.sh >/dev/null
	@test/tools/tool.sh gotestsum >/dev/null
	@echo "Compiling the tests. Compiling and running them takes 6 to 11 minutes on 2 cores." >&2
	@go list -export -test ./... >/dev/null
	@echo "Running the unit tests, the simulations, and the tests against a real API server. For the other tests, see make help." >&2
	@echo "Each package appears when it finishes, and the slowest take a few minutes." >&2
	@$(TEST_ENV) GOMAXPROCS=$${GOMAXPROCS:-$$((($$(nproc) + 3) / 4))} TEST_DIRECTORY= "$$(test/tools/tool.sh gotestsum)" --format=$(if $(filter -v,$(ARGS)),standard-verbose,pkgname) \
		--format-hide-empty-pkg --hide-summary=skipped -- -p 4 $(TEST_FLAGS) $(LONGEST_PACKAGES) ./...

test-all: test test-race test-kernel test-chart test-alerts test-browser ## Run "make test" and the next five targets (requires root; installs packages)

# The timers of a synctest bubble share one context of the race detector, which crashes if two threads fire them at once
# (https://go.dev/issue/78156). -cpu 1 rules that out. The detector still reports unsynchronized accesses,
# because it compares their order, and does not need them to overlap.
test-race: controlplane ## Test the concurrent packages with the race detector
	@test/tools/preflight.sh cc
	@tags=; if test/tools/preflight.sh root 2>/dev/null; then test/tools/preflight.sh $(KERNEL_TOOLS) || exit; tags=-tags=grpcnotrace,kernel; fi; \
	$(TEST_ENV) CGO_ENABLED=1 go test -race -cpu 1 $$tags $(TEST_FLAGS) $(RACE_PACKAGES)

test-kernel: controlplane ## Test real kernel tables and packets (requires root)
	@test/tools/preflight.sh $(KERNEL_TOOLS)
	@$(TEST_ENV) test/tools/tagged.sh kernel $(TEST_TAGS) $(TEST_FLAGS)

test-vm: ## Test the kernel tables under QEMU, on Linux 5.10 for amd64 and 6.1 for arm64 (requires apt)
	@test/tools/preflight.sh go qemu
	@test/tools/vm/run.sh $(ARGS)

test-chart: controlplane ## Test the Helm chart and the generated files
	@test/tools/tool.sh helm >/dev/null
	@$(TEST_ENV) test/tools/tagged.sh chart $(TEST_TAGS) $(TEST_FLAGS)

test-alerts: ## Test the alert rules and the dashboard's queries with promtool
	@test/tools/preflight.sh go promtool
	@test/tools/tagged.sh alerts $(TEST_TAGS) $(TEST_FLAGS)

test-browser: ## Test the status page in Chromium
	@test/tools/preflight.sh go chromium
	@test/tools/tagged.sh browser $(TEST_TAGS) $(TEST_FLAGS)

test-advice: controlplane ## Follow the steps of "unstale why" with a real controller manager (ARGS=-all tests every combination)
	@set -e; export $(TEST_ENV); version=$$("$${UNSTALE_CONTROLPLANE%/*}/kube-apiserver" --version); \
	components=$$(test/tools/components.sh "$${version#Kubernetes }"); \
	PATH="$$components:$$PATH" go test -tags=grpcnotrace,advice ./test/integration/advice $(TEST_FLAGS)

test-compat: ## Test the chart, its admission policies and a cleanup with Helm 3, on Kubernetes 1.30, 1.34 and the newest supported one
	@test/tools/preflight.sh go
	@test/tools/tool.sh helm3 >/dev/null
	@for version in $(COMPAT_VERSIONS); do \
		echo "Testing on Kubernetes $$version." >&2; \
		export K8S=$$version; test/tools/controlplane/build.sh >/dev/null || exit; \
		$(TEST_ENV) UNSTALE_HELM=helm3 go test -run '^(TestInstall|TestStolenToken|TestPoliciesAtScale|TestAgentsWork|TestPruner|TestReportOnlyTarget)$$' $(TEST_TAGS) $(TEST_FLAGS) ./test/integration/chart || exit; done

test-dockerfile: ## Build the Dockerfile with buildah and run the image's binary (requires root)
	@test/tools/preflight.sh go root buildah
	@test/tools/release/dockerfile.sh

test-push: ## Push the image to a real registry, and run it from there with containerd (requires root)
	@test/tools/preflight.sh go root containerd registry
	@test/tools/release/push.sh

# Skipped tests need Unix sockets, permissions or renames, or features that Wine lacks (error texts, a name for localhost,
# thousands of connections per second). wineserver starts first: go test would otherwise wait for it as a child process.
# Debian's Wine has no preloader, so a process cannot start if its randomly placed heap covers an address that Windows fixes.
# setarch -R turns the randomization off, except in containers that forbid it.
test-windows: controlplane ## Run the Windows tests under Wine
	@test/tools/preflight.sh wine
	@set -e; export WINEPREFIX="$$(test/integration/windows/build.sh)" WINEDEBUG=-all; overlay="-overlay=$$WINEPREFIX/overlay.json"; \
	fixed=; if setarch -R true 2>/dev/null; then fixed="setarch -R"; fi; \
	trap 'wineserver --kill || true' EXIT; wineserver --persistent || true; wine cmd /c exit >/dev/null 2>&1 </dev/null; \
	GOOS=windows go build $$overlay -ldflags "$(LDFLAGS)" -o bin/unstale.exe ./cmd/unstale; \
	GOOS=windows $$fixed go test $$overlay -exec wine -skip 'TestEnforceIsNoWorseThanReport|TestJournalDirErrors|TestPortInUse|TestWrongKey|TestKeyRotation|TestResolveNewPeers|TestStreamFlood' $(ARGS) ./dataplane/hns ./dataplane/journal ./dataplane/npm ./dataplane/scrub ./gossip/...; \
	GOOS=windows $$fixed go test $$overlay -exec wine -run '^(TestLoad.*|TestReload.*|TestValidationAccepts.*|TestKernelTargets.*|TestKernelTables.*|TestKernelDefaults)$$' $(ARGS) ./agent ./agent/config; \
	UNSTALE_WINDOWS="$(CURDIR)/bin/unstale.exe" $(CONTROLPLANE) $$fixed go test -count=1 -tags=wine $(ARGS) ./test/integration/windows

test-release: ## Build the release twice for another owner, compare the builds, and install the plugin
	@test/tools/preflight.sh go
	@test/tools/release/check.sh

# setpriv tears the cluster down even if make is killed.
e2e: ## Test the chart on three local nodes with real kubelets (requires root; ARGS="-test.run Name")
	@test/tools/preflight.sh go $(KERNEL_TOOLS)
	@$(MAKE) --no-print-directory image chart TAG= ARCHITECTURES="$$(go env GOHOSTARCH)"
	@exec setpriv --pdeathsig TERM test/e2e/run.sh $(ARCHIVE) bin/unstale-0.0.0-dev.tgz $(ARGS)

lint: ## Run golangci-lint and actionlint, and verify the chart's line lengths, the generated API, the mutants and the go.mod files
	@test/tools/preflight.sh go
	@if grep -rnE '.{161}' deploy/chart/unstale/templates; then echo "These lines are longer than 160 characters. Break them up." >&2; exit 1; fi
	@set -e; lint=$$(test/tools/tool.sh lint); \
	for os in linux windows; do echo "golangci-lint: $$os"; GOOS=$$os "$$lint" run; done
	@for dir in test/tools/controlplane test/tools/envtest; do go -C $$dir vet . || exit; done
	@test "$$($(CONTROLLER_GEN) crd output:stdout)" = "$$(cat $(CRDS)/*.yaml)" || { echo "The CRDs are out of date. Run make generate." >&2; exit 1; }
	@$(CONTROLLER_GEN) object output:stdout | diff - api/v1alpha1/zz_generated.deepcopy.go
	@go run ./test/tools/mutants -check
	@actionlint=$$(test/tools/tool.sh actionlint) && "$$actionlint"
	@for file in $$(find . -name go.mod); do go -C "$$(dirname $$file)" mod tidy -diff || exit; done

generate: ## Regenerate the CRDs, the chart's files, the manifests and the reference documentation
	@test/tools/preflight.sh go
	@$(CONTROLLER_GEN) object
	@$(CONTROLLER_GEN) crd output:dir=$(CRDS) && cd ./$(CRDS) && for file in unstale.dev_*; do mv $$file $${file#*_}; done
	@go run ./deploy/generate "$$(test/tools/tool.sh helm)"

screenshots: build controlplane ## Regenerate docs/images from the demo (requires Chromium)
	@test/tools/preflight.sh chromium
	@$(CONTROLPLANE) go run ./test/demo -screenshot docs/images/page.png

bench: build controlplane ## Run the benchmarks and write bench.json (B=NAME selects one)
	@$(CONTROLPLANE) UNSTALE="$(or $(UNSTALE),$(CURDIR)/bin/unstale)" HELM="$$(test/tools/tool.sh helm)" B="$(B)" go run ./test/bench $(ARGS)

bench-kernel: build controlplane ## Benchmark the kernel tables (requires root; ARGS is passed to go test)
	@test/tools/preflight.sh go root ip ipset conntrack nft bpftool
	@$(CONTROLPLANE) UNSTALE="$(CURDIR)/bin/unstale" go test -tags=grpcnotrace,kernel -p 1 -run '^$$' -bench . $(ARGS) \
		./dataplane/ipset ./dataplane/conntrack ./dataplane/bpfmap ./test/integration/netpol

mutants: controlplane ## Verify that a test fails when a safety check is removed (some checks require root)
	@if [ "$$(id -u)" = 0 ]; then test/tools/preflight.sh root ip ipset; fi
	@$(CONTROLPLANE) go run ./test/tools/mutants $(ARGS)

fuzz: ## Run each fuzz target for FUZZTIME (default 10m)
	@grep -rl '^func Fuzz' --include=*_test.go . | while read -r file; do \
		grep -o '^func Fuzz[A-Za-z]*' "$$file" | while read -r _ target; do \
			go test "$$(dirname "$$file")" -run XXX -fuzz "^$$target\$$" -fuzztime $(or $(FUZZTIME),10m) -fuzzminimizetime 1x || exit; done || exit; done

cover: controlplane ## Report the statement coverage of "make test-all" (bin/cover.out)
	@test/tools/preflight.sh promtool chromium $(KERNEL_TOOLS)
	@test/tools/tool.sh helm >/dev/null
	@mkdir -p bin
	@$(TEST_ENV) go test $(TEST_TAGS) $(TEST_FLAGS) -coverprofile=bin/cover.out -coverpkg="$$(go list ./... | grep -v /test/ | paste -sd, -)" ./...
	@go tool cover -func=bin/cover.out | tail -1

controlplane: ## Download or build etcd and kube-apiserver for the tests
	@test/tools/preflight.sh go
	@test/tools/controlplane/build.sh >/dev/null

clean: ## Remove bin, but not the cache
	rm -rf bin
