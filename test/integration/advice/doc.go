// Package advice verifies that an operator who follows the steps of "unstale why" comes to an end, and does no harm on the way.
//
// The API server, kube-controller-manager, kube-scheduler and kubectl are real. The kubelets, the CSI attacher and an
// operator are scripted. Each scenario has a Node of its own, and all of them run side by side.
// The package also tests the wait for an object's owner, because that needs the real garbage collector.
//
// Run the tests with "make test-advice". They cover every pair of factors, and with ARGS=-all every combination.
package advice
