// Package nfnetlink is the NETLINK_NETFILTER client that packages ipset and conntrack share.
//
// The socket, its deadlines and message framing come from github.com/vishvananda/netlink/nl. Two parts of that package
// are not used:
//
//   - NetlinkRequest.ExecuteIter waits for each response before the next request can be sent, cannot be canceled, and
//     discards the request that the kernel echoes in an error. [Conn] supports pipelined conntrack deletes, and returns
//     that echo, which identifies the failed entry of an ipset batch.
//   - The attribute parsers allocate a slice or start a goroutine for each nesting level, and a dump can have millions of
//     entries. [ForEachAttr] parses in place.
//
// The library's own ipset functions are unsafe here. Version 1.3.1 returns a nomatch member as an ordinary one, so a scrubber built on
// them could delete the exception of a NetworkPolicy.
package nfnetlink
