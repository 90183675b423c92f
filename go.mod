module github.com/unstale/unstale

go 1.27.0

require (
	github.com/KimMachineGun/automemlimit v1.0.2 // sets GOMEMLIMIT from the cgroup limit
	github.com/Microsoft/hnslib v0.1.3 // Windows HNS endpoints and networks
	github.com/cespare/xxhash/v2 v2.3.0 // rendezvous hashing
	github.com/cilium/ebpf v0.22.0 // BPF maps
	github.com/go-logr/logr v1.4.4 // discards client-go's logs
	github.com/google/go-cmp v0.7.0 // tests: prints the difference between two values
	github.com/google/go-containerregistry v0.22.1 // builds and pushes the image; not linked into the binary
	github.com/hashicorp/go-msgpack/v2 v2.1.5 // tests: encodes memberlist messages
	github.com/hashicorp/memberlist v0.7.0 // gossip
	github.com/prometheus/client_golang v1.25.0 // metrics
	github.com/prometheus/client_model v0.6.3 // reads a counter for the status page
	github.com/prometheus/common v0.75.0 // durations in days
	github.com/spf13/cobra v1.10.2 // CLI
	github.com/spf13/pflag v1.1.0
	github.com/vishvananda/netlink v1.3.1 // the netlink socket for ipsets and conntrack, and the host's links, addresses and routes
	go.uber.org/zap v1.28.0 // logging
	go.yaml.in/yaml/v3 v3.0.6 // checks the configuration, and quotes untrusted output; v4 rejects files that v3 accepts
	golang.org/x/net v0.65.0 // tests: parses HTML
	golang.org/x/sync v0.25.0
	golang.org/x/sys v0.51.0
	golang.org/x/term v0.49.0 // terminal detection
	golang.org/x/text v0.45.0 // reads files in UTF-16
	golang.org/x/time v0.16.0 // rate limits
	google.golang.org/grpc v1.86.0 // CRI client; the build tag grpcnotrace saves 7 MB
	google.golang.org/protobuf v1.36.12 // skips the unused fields of pods and Nodes
	gopkg.in/evanphx/json-patch.v4 v4.13.0 // merge patches for the SweepReport
	k8s.io/api v0.38.0
	k8s.io/apimachinery v0.38.0
	k8s.io/client-go v0.38.0
	k8s.io/component-helpers v0.38.0 // matches the node affinity of volumes
	k8s.io/cri-api v0.38.0 // CRI client
	k8s.io/klog/v2 v2.140.0
	k8s.io/utils v0.0.0-20261209134722-0fdc4ec4e9cd
	pgregory.net/rapid v1.3.0 // tests: property-based testing
	sigs.k8s.io/json v0.0.0-20260909141634-11ed52e25bc5 // strict, case-sensitive decoding of the configuration
	sigs.k8s.io/structured-merge-diff/v7 v7.0.1 // the sets of fields in managedFields
	sigs.k8s.io/yaml v1.6.0 // YAML with JSON field names
)

require (
	github.com/Microsoft/go-winio v0.6.4 // indirect
	github.com/beorn7/perks v1.0.1 // indirect
	github.com/davecgh/go-spew v1.1.2-0.20180830191138-d8f796af33cc // indirect
	github.com/docker/cli v29.10.2+incompatible // indirect
	github.com/docker/docker-credential-helpers v0.9.14 // indirect
	github.com/fxamacker/cbor/v2 v2.10.0 // indirect
	github.com/go-openapi/jsonpointer v1.0.6 // indirect
	github.com/go-openapi/jsonreference v1.0.5 // indirect
	github.com/go-openapi/swag/jsonutils v0.34.0 // indirect
	github.com/google/btree v1.1.3 // indirect
	github.com/google/gnostic-models v0.7.3 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/hashicorp/errwrap v1.1.0 // indirect
	github.com/hashicorp/go-immutable-radix v1.3.1 // indirect
	github.com/hashicorp/go-metrics v0.7.0 // indirect
	github.com/hashicorp/go-multierror v1.1.1 // indirect
	github.com/hashicorp/go-sockaddr v1.0.7 // indirect
	github.com/hashicorp/golang-lru v1.0.2 // indirect
	github.com/inconshreveable/mousetrap v1.1.0 // indirect
	github.com/klauspost/compress v1.21.1 // indirect
	github.com/miekg/dns v1.1.76 // indirect
	github.com/munnerz/goautoneg v0.0.0-20191010083416-a7dc8b61c822 // indirect
	github.com/opencontainers/go-digest v1.0.0 // indirect
	github.com/opencontainers/image-spec v1.1.1 // indirect
	github.com/pandatix/go-abnf v0.6.0 // indirect
	github.com/pbnjay/memory v0.0.0-20210728143218-7b4eea64cf58 // indirect
	github.com/pmezard/go-difflib v1.0.1-0.20181226105442-5d4384ee4fb2 // indirect
	github.com/prometheus/procfs v0.23.0 // indirect
	github.com/sean-/seed v0.0.0-20170313163322-e2103e2c3529 // indirect
	github.com/sirupsen/logrus v1.10.3 // indirect
	github.com/vishvananda/netns v0.0.5 // indirect
	github.com/x448/float16 v0.8.4 // indirect
	go.uber.org/multierr v1.11.0 // indirect
	go.yaml.in/yaml/v2 v2.4.5 // indirect
	golang.org/x/oauth2 v0.38.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	gopkg.in/inf.v0 v0.9.1 // indirect
	k8s.io/kube-openapi v0.0.0-20261124193638-7c5f465a2be7 // indirect
	sigs.k8s.io/randfill v1.0.0 // indirect
)
