package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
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

// KernelState sums up the results of a member's kernel tables.
type KernelState byte

// Kernel states. They fit in two bits.
const (
	KernelOK           KernelState = iota // all tables work, or none is configured
	KernelPending                         // a table has no result yet
	KernelNotInstalled                    // no table fails, but an enforced one does not exist
	KernelFailing
)

// Member is the local view of an agent in the cluster.
type Member struct {
	Name    string // node name
	Address netip.AddrPort
	// StartTime is when the process started, by the local clock. It is never later than when the process was first seen, so that
	// members whose clocks disagree still come to agree on which of them are old.
	StartTime time.Time
	Metadata
}

// Metadata is the state that a member advertises. A change propagates in about a second, or in about a minute if 1,000
// members change at once.
type Metadata struct {
	Role     Role
	Eligible bool // whether the member is eligible to own keys
	Config   ConfigState
	Kernel   KernelState
	Windows  bool // whether the member runs on Windows, which has other kernel tables
	// KeySet is the member's Keys.Hash, or 0 if it has no key file.
	KeySet uint32
	// Incarnation identifies the process by its start time, in Unix nanoseconds on its own clock.
	Incarnation uint64
	Version     string // binary version, possibly truncated
}

// ConfigState describes the configuration that a member runs.
type ConfigState struct {
	Hash       [6]byte // a prefix of the hash of the active configuration
	Generation uint32  // the number of configurations that the process has applied
	Rejected   bool    // whether the last reload was rejected
	Paused     bool    // whether the active configuration is paused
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
//	26 length of the binary version
//	27 the binary version
const (
	metadataMajor      = 1
	metadataMinor      = 0
	metadataHeaderSize = 27
	maxVersionSize     = MaxMetadataSize - metadataHeaderSize

	offsetMajor            = 0
	offsetRole             = 2
	offsetFlags            = 3
	offsetKeySet           = 4
	offsetIncarnation      = 8
	offsetConfigHash       = 16
	offsetConfigGeneration = 22
	offsetVersionLength    = 26

	flagEligible       = 1 << 0
	flagConfigRejected = 1 << 1
	flagConfigPaused   = 1 << 2
	flagWindows        = 1 << 3
	kernelStateShift   = 4
	kernelStateMask    = 0b11 << kernelStateShift
)

// encode truncates Version to fit MaxMetadataSize.
func (m Metadata) encode() []byte {
	flags := byte(m.Kernel) << kernelStateShift
	if m.Windows {
		flags |= flagWindows
	}
	if m.Eligible {
		flags |= flagEligible
	}
	if m.Config.Rejected {
		flags |= flagConfigRejected
	}
	if m.Config.Paused {
		flags |= flagConfigPaused
	}
	version := truncate(m.Version, maxVersionSize)

	data := []byte{metadataMajor, metadataMinor, byte(m.Role), flags}
	data = binary.BigEndian.AppendUint32(data, m.KeySet)
	data = binary.BigEndian.AppendUint64(data, m.Incarnation)
	data = append(data, m.Config.Hash[:]...)
	data = binary.BigEndian.AppendUint32(data, m.Config.Generation)
	data = append(data, byte(len(version)))
	return append(data, version...)
}

// decodeMetadata parses untrusted metadata. To stay compatible with newer minor versions, it ignores trailing bytes and
// unknown flags and roles.
func decodeMetadata(data []byte) (Metadata, error) {
	if len(data) == 0 {
		return Metadata{}, errors.New("empty metadata: not an unstale agent")
	}
	if major := data[offsetMajor]; major != metadataMajor {
		return Metadata{}, fmt.Errorf("unsupported metadata major version %d, want %d", major, metadataMajor)
	}
	if len(data) < metadataHeaderSize {
		return Metadata{}, fmt.Errorf("truncated metadata: got %d bytes, want at least %d", len(data), metadataHeaderSize)
	}

	versionLength := int(data[offsetVersionLength])
	afterHeader := data[metadataHeaderSize:]
	if len(afterHeader) < versionLength {
		return Metadata{}, fmt.Errorf("truncated version in metadata: got %d bytes, want %d", len(afterHeader), versionLength)
	}

	role := Role(data[offsetRole])
	if role != RoleAgent && role != RolePruner {
		role = RoleUnknown
	}
	flags := data[offsetFlags]
	return Metadata{
		Role:     role,
		Eligible: flags&flagEligible != 0,
		Config: ConfigState{
			Hash:       [6]byte(data[offsetConfigHash:]),
			Generation: binary.BigEndian.Uint32(data[offsetConfigGeneration:]),
			Rejected:   flags&flagConfigRejected != 0,
			Paused:     flags&flagConfigPaused != 0,
		},
		Kernel:      KernelState(flags & kernelStateMask >> kernelStateShift),
		Windows:     flags&flagWindows != 0,
		KeySet:      binary.BigEndian.Uint32(data[offsetKeySet:]),
		Incarnation: binary.BigEndian.Uint64(data[offsetIncarnation:]),
		Version:     string(afterHeader[:versionLength]),
	}, nil
}
