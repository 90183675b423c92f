// Package hostlocal removes the leaked IP reservations of the host-local IPAM plugin.
//
// The plugin keeps a directory for each network. It reserves an IP by creating a file that is named after the IP and
// holds the ID of a sandbox, and releases it on CNI DEL. If the runtime never sends that DEL, the file remains, until
// the node has no IPs left.
//
// The runtime lists a sandbox only some time after CNI ADD. A reservation therefore counts as leaked only if its sandbox
// is absent, and nothing uses its IP, at two checks that are [GracePeriod] apart.
package hostlocal
