package transport

// Exported for the tests that run a gossip.Cluster, which imports this package.

const AliveMsg = typeAlive

var (
	EncodeMessage = encodeMessage
	PingMessage   = aPing
	FuzzSeeds     = seeds
)
