// Pins setup-envtest, which downloads etcd and kube-apiserver for the tests.
module github.com/unstale/unstale/test/tools/envtest

go 1.27.0

tool github.com/unstale/unstale/test/tools/envtest

require (
	github.com/go-logr/logr v1.4.4
	github.com/spf13/afero v1.16.1
	sigs.k8s.io/controller-runtime/tools/setup-envtest v0.25.3
)

require (
	go.yaml.in/yaml/v2 v2.4.5 // indirect
	golang.org/x/text v0.42.0 // indirect
	sigs.k8s.io/yaml v1.6.0 // indirect
)
