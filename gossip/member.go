package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// Role determines which resources a member may write.
type Role byte

// Member roles. A pruner replaces the agent on a control plane node, and may also write Nodes.
const (
	RoleUnknown Role = 0 // unrecognized role or invalid metadata
	RoleAgent   Role = 1
	RolePruner  Role = 2
)

// String returns "agent", "pruner" or "unknown".
func (r Role) String() string {
	switch r {
	case RoleAgent:
		return "agent"
	case RolePruner:
		return "pruner"
	}
	return "unknown"
}

// Member is the local view of an agent in the cluster.
type Member struct {
	Name    string // node name
	Address netip.AddrPort
	Metadata
}

// Metadata is the state that a member advertises. A change propagates in about a second, or in about a minute if 1,000
// members change at once.
type Metadata struct {
	Role     Role
	Eligible bool // whether the member is eligible to own keys
	// ForbiddenTargets is a bit mask of the targets for which the member recently got a 403.
	ForbiddenTargets uint32
	// ConfigHash is a prefix of the active configuration hash. ConfigGeneration counts the configurations that the process has
	// applied. ConfigRejected is true if the last reload was rejected.
	ConfigHash       [6]byte
	ConfigGeneration uint32
	ConfigRejected   bool
	// KeySet is the member's Keys.Hash, or 0 if it has no key file.
	KeySet uint32
	// Incarnation identifies the process by its start time, in Unix nanoseconds on its own clock.
	Incarnation uint64
	Version     string // binary version, possibly truncated
}

// MaxMetadataSize limits encoded metadata, in bytes. It is well below memberlist's limit of 512, because metadata is part
// of every alive message and push/pull.
const MaxMetadataSize = 63

// Metadata wire format, by byte offset. Integers are big-endian. A minor version may add fields or flags, which older
// decoders ignore. An unknown major version is rejected.
//
//	0  major version
//	1  minor version
//	2  role
//	3  flags
//	4  key set, 4 bytes
//	8  incarnation, 8 bytes
//	16 configuration hash, 6 bytes
//	22 generation, 4 bytes
//	26 forbidden targets, 4 bytes
//	30 length of the binary version
//	31 the binary version
const (
	metadataMajor      = 1
	metadataMinor      = 0
	metadataHeaderSize = 31

	flagEligible       = 1 << 0
	flagConfigRejected = 1 << 1
)

// encode returns the wire format of m. It truncates Version to fit MaxMetadataSize.
func (m Metadata) encode() []byte {
	var flags byte
	if m.Eligible {
		flags |= flagEligible
	}
	if m.ConfigRejected {
		flags |= flagConfigRejected
	}
	version := m.Version[:min(len(m.Version), MaxMetadataSize-metadataHeaderSize)]
	data := []byte{metadataMajor, metadataMinor, byte(m.Role), flags}
	data = binary.BigEndian.AppendUint32(data, m.KeySet)
	data = binary.BigEndian.AppendUint64(data, m.Incarnation)
	data = append(data, m.ConfigHash[:]...)
	data = binary.BigEndian.AppendUint32(data, m.ConfigGeneration)
	data = binary.BigEndian.AppendUint32(data, m.ForbiddenTargets)
	data = append(data, byte(len(version)))
	return append(data, version...)
}

// decodeMetadata parses untrusted metadata. It ignores trailing bytes and unknown flags.
func decodeMetadata(data []byte) (Metadata, error) {
	if len(data) == 0 {
		return Metadata{}, errors.New("empty metadata: not an unstale agent")
	}
	if data[0] != metadataMajor {
		return Metadata{}, fmt.Errorf("unsupported metadata major version %d, want %d", data[0], metadataMajor)
	}
	if len(data) < metadataHeaderSize {
		return Metadata{}, fmt.Errorf("truncated metadata: got %d bytes, want at least %d", len(data), metadataHeaderSize)
	}
	m := Metadata{
		Role:             Role(data[2]),
		Eligible:         data[3]&flagEligible != 0,
		KeySet:           binary.BigEndian.Uint32(data[4:]),
		ConfigRejected:   data[3]&flagConfigRejected != 0,
		Incarnation:      binary.BigEndian.Uint64(data[8:]),
		ConfigHash:       [6]byte(data[16:22]),
		ConfigGeneration: binary.BigEndian.Uint32(data[22:]),
		ForbiddenTargets: binary.BigEndian.Uint32(data[26:]),
	}
	if m.Role != RoleAgent && m.Role != RolePruner {
		m.Role = RoleUnknown
	}
	length := int(data[30])
	if len(data) < metadataHeaderSize+length {
		return Metadata{}, fmt.Errorf("truncated version in metadata: got %d bytes, want %d", len(data)-metadataHeaderSize,
			length)
	}
	m.Version = string(data[metadataHeaderSize : metadataHeaderSize+length])
	return m, nil
}
