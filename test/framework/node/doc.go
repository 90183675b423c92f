// Package node runs real node components for tests: containerd with a CNI pod network, and optionally a kubelet. It also
// defines the format of the recordings that test/tools/record captures from them.
//
// Running a node requires Linux, root, and the Debian packages containerd, runc and containernetworking-plugins.
package node
