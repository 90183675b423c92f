//go:build kernel

package dataplane

// ReadPeerIPs lets a test remove a link or a namespace after the links were listed, which ReadHost does in one call.
var ReadPeerIPs = readPeerIPs
