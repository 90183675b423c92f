package gossip

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unstale/unstale/gossip/transport"
)

func TestParseKeys(t *testing.T) {
	one, two := GenerateKey(), GenerateKey()
	for _, test := range []struct {
		name, file string
		keys       int
		want       string
	}{
		{"one", one, 1, ""},
		{"two, comments, empty lines, CRLF", "# old\r\n\r\n " + one + " \r\n#\n" + two + "\n\n", 2, ""},
		{"empty", "", 0, "no keys found; generate one with unstale keygen"},
		{"only comments", "# " + one, 0, "no keys found"},
		{"a token", strings.Repeat("eyJhbGciOi.", 100), 1, ""},
		{"short key", one + "\n\nAAAAAAAAAAAAAAAAAAAAAA==", 0, "line 3: 24 characters, a key requires at least 32"},
		{"duplicate", one + "\n" + two + "\n" + one, 0, "line 3: duplicate key"},
		{"two on a line", one + " " + two, 0, "line 1: key contains whitespace"},
	} {
		t.Run(test.name, func(t *testing.T) {
			keys, err := ParseKeys([]byte(test.file))
			if test.want == "" {
				if err != nil || len(keys.list) != test.keys {
					t.Errorf("%v, %v", keys, err)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Fatalf("got %v, want %q", err, test.want)
			}
			for _, secret := range []string{one[:12], two[:12], "secret", "AAAA"} {
				if strings.Contains(err.Error(), secret) {
					t.Errorf("the error shows a key: %v", err)
				}
			}
		})
	}
	keys, _ := ParseKeys([]byte(one))
	if text := fmt.Sprintf("%v %+v %#v %s %d", keys, keys, keys, keys, keys.Hash()); strings.Contains(text, one[:12]) ||
		strings.Contains(text, strings.Trim(fmt.Sprint(keys.list[0][:4]), "[]")) || strings.Contains(text, "uint8") {
		t.Errorf("a key is printed: %s", text)
	}
}

func TestKeySet(t *testing.T) {
	a, b, c := GenerateKey(), GenerateKey(), GenerateKey()
	hash := func(lines ...string) uint32 {
		keys, err := ParseKeys([]byte(strings.Join(lines, "\n")))
		if err != nil {
			t.Fatal(err)
		}
		return keys.Hash()
	}
	if hash(a, b, c) != hash(a, c, b) {
		t.Error("hash depends on the order of secondary keys")
	}
	if hash(a) == hash(b) {
		t.Error("different keys have the same hash")
	}
	for _, other := range []uint32{hash(a), hash(a, b), hash(b, a, c), hash(c, a, b), 0} {
		if hash(a, b, c) == other {
			t.Error("different key sets have the same hash")
		}
	}
}

func FuzzParseKeys(f *testing.F) {
	f.Add([]byte("# comment\n" + GenerateKey() + "\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		keys, err := ParseKeys(data)
		if err != nil {
			return
		}
		for _, key := range keys.list {
			if len(key) != keySize {
				t.Errorf("a key of %d bytes", len(key))
			}
		}
		if transport.NewCipher("cluster", keys.list); keys.Hash() == 0 {
			t.Error("got the reserved hash 0")
		}
	})
}
