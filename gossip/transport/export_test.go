package transport

// Exported for the tests that run a gossip.Cluster, which imports this package.

const (
	AliveMsg    = aliveMsg
	PushPullMsg = pushPullMsg
)

var (
	EncodeMessage = encodeMessage
	EncodeFrame   = encodeFrame
	MemberState   = memberState
	PingMessage   = pingMessage
	FuzzSeeds     = fuzzSeeds
)
