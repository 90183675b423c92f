package transport

// Exported for the tests that run a gossip.Cluster, which imports this package.

const AliveMsg = aliveMsg

var (
	EncodeMessage = encodeMessage
	EncodeFrame   = encodeFrame
	PingMessage   = pingMessage
	FuzzSeeds     = fuzzSeeds
)
