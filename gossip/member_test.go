package gossip

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/test/framework"
)

func TestMetadata(t *testing.T) {
	for _, m := range []Metadata{
		{Role: RoleAgent},
		{Role: RolePruner, Eligible: true, KeySet: 0xdeadbeef, Incarnation: 1<<64 - 1, Version: "v1.2.3", ConfigRejected: true,
			ConfigHash: [6]byte{1, 2, 3, 4, 5, 6}, ConfigGeneration: 1<<32 - 1, ForbiddenTargets: 1<<31 + 5},
		{Role: RoleAgent, Eligible: true, Version: strings.Repeat("v", MaxMetadataSize-metadataHeaderSize)},
	} {
		data := m.encode()
		if len(data) > MaxMetadataSize {
			t.Errorf("got %d bytes, want at most %d", len(data), MaxMetadataSize)
		}
		if got, err := decodeMetadata(data); err != nil || got != m {
			t.Errorf("got %+v, %v, want %+v", got, err, m)
		}
	}
	long := Metadata{Role: RoleAgent, Version: strings.Repeat("v", 1000)}
	if n := len(long.encode()); n != MaxMetadataSize {
		t.Errorf("got %d bytes with a long version, want it truncated to %d", n, MaxMetadataSize)
	}
}

// The wire format must stay compatible across versions.
func TestGoldenMetadata(t *testing.T) {
	var text strings.Builder
	for _, v := range [][2]string{
		{"this version", "01000103" + "01020304" + "1122334455667788" + "aabbccddeeff" + "00000007" + "80000001" + "06" +
			hex.EncodeToString([]byte("v1.2.3"))},
		{"newer minor version with an extra field, flag and role", "01010983" + "01020304" + "1122334455667788" +
			"aabbccddeeff" + "00000007" + "80000001" + "02" + hex.EncodeToString([]byte("v2")) + "ffff"},
		{"a later major version", "02" + "00"},
		{"truncated before the version", "010001030102030411223344556677"},
		{"truncated within the version", "01000103" + "01020304" + "1122334455667788" + "aabbccddeeff" + "00000007" + "80000001" + "06" +
			"76"},
		{"empty", ""},
	} {
		data, err := hex.DecodeString(v[1])
		if err != nil {
			t.Fatal(err)
		}
		m, err := decodeMetadata(data)
		fmt.Fprintf(&text, "%s: %x\n  role %d %+v\n  %v\n", v[0], data, m.Role, m, err)
	}
	framework.AssertGolden(t, "testdata/metadata.golden", text.String())

	// The encoder produces bytes that are in the golden file.
	first := Metadata{Role: RoleAgent, Eligible: true, KeySet: 0x01020304, Incarnation: 0x1122334455667788, Version: "v1.2.3",
		ConfigRejected: true, ConfigHash: [6]byte{0xaa, 0xbb, 0xcc, 0xdd, 0xee, 0xff}, ConfigGeneration: 7, ForbiddenTargets: 0x80000001}
	if got := hex.EncodeToString(first.encode()); !strings.Contains(text.String(), got+"\n") {
		t.Errorf("the encoding %s is not in the golden file", got)
	}
}

func FuzzDecodeMetadata(f *testing.F) {
	f.Add(Metadata{Role: RolePruner, Eligible: true, Version: "v1"}.encode())
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := decodeMetadata(data)
		if err != nil {
			return
		}
		again, err := decodeMetadata(m.encode())
		m.Version = m.Version[:min(len(m.Version), MaxMetadataSize-metadataHeaderSize)]
		if err != nil || again != m {
			t.Errorf("%+v became %+v, %v", m, again, err)
		}
	})
}

func FuzzIsValidName(f *testing.F) {
	for _, name := range []string{
		"", "a", "ip-10-9.z", "A", "a_b", "-a", "a-.b", "a..b", "a.", "ö", "a\n",
		strings.Repeat("a", 253), strings.Repeat("a", 254), "a" + strings.Repeat(".a", 16), "a" + strings.Repeat(".a", 17),
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		want := len(validation.IsDNS1123Subdomain(name)) == 0 && strings.Count(name, ".") <= maxNameDots
		if got := isValidName(name); got != want {
			t.Errorf("isValidName(%q) = %t, want %t", name, got, want)
		}
	})
}
