// Package transport wraps a memberlist transport to protect it from hostile peers.
//
// Inbound traffic passes three stages before it reaches memberlist:
//
//   - A limiter bounds the memory held by inbound streams. Under a flood, it evicts those that are not being served yet.
//     It applies backpressure to a burst from many hosts.
//   - A [Cipher] authenticates and decrypts each message.
//   - A filter rejects malformed messages. memberlist 0.7.0 trusts length fields, so a 31-byte message from a
//     compromised node could make it allocate 4 GB.
//
// memberlist spreads news in UDP packets, and only slowly without them. While no packets arrive over UDP, the transport
// therefore also sends each packet on a TCP stream of its own. Such packets pass the same three stages. An agent that gets UDP from
// some peers does not use TCP for the others, so news can take minutes to reach those.
package transport
