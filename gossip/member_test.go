package gossip

import (
	"encoding/hex"
	"fmt"
	"math"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/test/framework"
)

// TestMetadata verifies that metadata survives encoding and decoding, and never exceeds MaxMetadataSize.
func TestMetadata(t *testing.T) {
	tests := []struct {
		name     string
		metadata Metadata
	}{
		{name: "only a role", metadata: Metadata{Role: RoleAgent}},
		{name: "pending tables", metadata: Metadata{Role: RoleAgent, Kernel: KernelPending}},
		{name: "missing tables", metadata: Metadata{Role: RoleAgent, Kernel: KernelNotInstalled}},
		{
			name: "all fields, with large values",
			metadata: Metadata{
				Role:        RolePruner,
				Eligible:    true,
				KeySet:      0xdeadbeef,
				Incarnation: math.MaxUint64,
				Version:     "v1.2.3",
				Kernel:      KernelFailing,
				Windows:     true,
				Config:      ConfigState{Hash: [6]byte{1, 2, 3, 4, 5, 6}, Generation: math.MaxUint32, Rejected: true, Paused: true},
			},
		},
		{
			name:     "longest version that fits",
			metadata: Metadata{Role: RoleAgent, Eligible: true, Version: strings.Repeat("v", maxVersionSize)},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			data := test.metadata.encode()
			if len(data) > MaxMetadataSize {
				t.Errorf("got %d bytes, want at most %d", len(data), MaxMetadataSize)
			}
			got, err := decodeMetadata(data)
			if err != nil || got != test.metadata {
				t.Errorf("got %+v, %v, want %+v", got, err, test.metadata)
			}
		})
	}

	t.Run("longer version is truncated", func(t *testing.T) {
		long := Metadata{Role: RoleAgent, Version: strings.Repeat("v", 1000)}
		if size := len(long.encode()); size != MaxMetadataSize {
			t.Errorf("got %d bytes with a long version, want it truncated to %d", size, MaxMetadataSize)
		}
	})
}

// TestGoldenMetadata pins the wire format, which must stay compatible across versions. It compares the decoding of fixed
// inputs with a golden file, and verifies that the encoder produces one of those inputs.
func TestGoldenMetadata(t *testing.T) {
	// Parts of the wire format, in hex.
	const (
		currentPrefix = "01000103" // format 1.0, RoleAgent, the first two flags
		newerPrefix   = "01010983" // format 1.1, the unknown role 9, and the unknown flag 0x80 as well
		// The key set, incarnation, configuration hash and generation.
		fixedFields = "01020304" + "1122334455667788" + "aabbccddeeff" + "00000007"
		extraField  = "ffff"
	)
	// The last field is the agent's version string, as a length byte and the text.
	encodeVersion := func(version string) string { return fmt.Sprintf("%02x%x", len(version), version) }

	inputs := []struct {
		name    string
		hexData string
	}{
		{name: "this version", hexData: currentPrefix + fixedFields + encodeVersion("v1.2.3")},
		{
			name:    "newer minor version with an extra field, flag and role",
			hexData: newerPrefix + fixedFields + encodeVersion("v2") + extraField,
		},
		{name: "a later major version", hexData: "0200"},                                          // format 2.0
		{name: "truncated before the version", hexData: currentPrefix + "0102030411223344556677"}, // ends in the incarnation
		{name: "truncated within the version", hexData: currentPrefix + fixedFields + "0676"},     // length 6, but 1 byte
		{name: "empty", hexData: ""},
	}
	var text strings.Builder
	for _, input := range inputs {
		data, err := hex.DecodeString(input.hexData)
		if err != nil {
			t.Fatal(err)
		}
		m, err := decodeMetadata(data)
		fmt.Fprintf(&text, "%s: %x\n  role %d %+v\n  %v\n", input.name, data, m.Role, m, err)
	}
	framework.AssertGolden(t, "testdata/metadata.golden", text.String())

	// Encoding the values of the input "this version" must yield that input again.
	current := Metadata{
		Role:        RoleAgent,
		Eligible:    true,
		KeySet:      0x01020304,
		Incarnation: 0x1122334455667788,
		Config:      ConfigState{Hash: [6]byte{0xaa, 0xbb, 0xcc, 0xdd, 0xee, 0xff}, Generation: 7, Rejected: true},
		Version:     "v1.2.3",
	}
	encoded := hex.EncodeToString(current.encode())
	if !strings.Contains(text.String(), encoded+"\n") {
		t.Errorf("the encoding %s is not in the golden file", encoded)
	}
}

// FuzzDecodeMetadata verifies that decoding never panics, and that any metadata it accepts survives another round trip,
// except that a long version is truncated.
func FuzzDecodeMetadata(f *testing.F) {
	f.Add(Metadata{Role: RolePruner, Eligible: true, Version: "v1"}.encode())
	f.Add([]byte{metadataMajor})
	f.Fuzz(func(t *testing.T, data []byte) {
		decoded, err := decodeMetadata(data)
		if err != nil {
			return
		}
		want := decoded
		want.Version = truncate(want.Version, maxVersionSize)

		got, err := decodeMetadata(decoded.encode())
		if err != nil || got != want {
			t.Errorf("%+v became %+v, %v", want, got, err)
		}
	})
}

// FuzzIsValidName verifies that isValidName agrees with apimachinery's validation, apart from its limit on dots.
func FuzzIsValidName(f *testing.F) {
	for _, name := range []string{
		"", "a", "ip-10-9.z", "A", "a_b", "-a", "a-.b", "a..b", "a.", "ö", "a\n",
		strings.Repeat("a", maxNameLength),
		strings.Repeat("a", maxNameLength+1),
		"a" + strings.Repeat(".a", maxNameDots),
		"a" + strings.Repeat(".a", maxNameDots+1),
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		isSubdomain := len(validation.IsDNS1123Subdomain(name)) == 0
		want := isSubdomain && strings.Count(name, ".") <= maxNameDots
		if got := isValidName(name); got != want {
			t.Errorf("isValidName(%q) = %t, want %t", name, got, want)
		}
	})
}
