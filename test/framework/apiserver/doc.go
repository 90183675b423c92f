// Package apiserver runs a real kube-apiserver and etcd for tests. It uses the binary from test/tools/controlplane,
// which `make controlplane` builds. Tests that need it are skipped by go test -short, and otherwise fail if the binary
// is missing.
//
// The tests of a package share one server, which starts on first use and is stopped by TestMain:
//
//	func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }
//
//	func TestSweep(t *testing.T) {
//		s := apiserver.Shared(t)
//		s.Install(t, apiserver.TopologyAwarePolicyCRD)
//		ns := s.Namespace(t)
//		...
//	}
//
// Use Server.Namespace and Unique to avoid name collisions between tests. A parallel test must hide the objects of other
// tests with Proxy.Limit, or assert nothing that depends on them. A test that stops the server or needs other flags or
// policies gets its own server from Start.
//
// There is no controller manager, scheduler or kubelet, so objects are not garbage collected and namespaces never
// finish terminating. Server.CreatePod binds pods directly, and Server.SetStatus stands in for the kubelet.
//
// A Proxy between a client and the server records every request and can inject faults.
//
// Functions that take a testing.TB fail the test on any error that they do not return.
package apiserver
