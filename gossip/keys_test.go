package gossip

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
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
		{"single key", one, 1, ""},
		{"comments, blank lines and CRLF", "# old\r\n\r\n " + one + " \r\n#\n" + two + "\n\n", 2, ""},
		{"empty", "", 0, "no keys found; generate one with unstale keygen"},
		{"only comments", "# " + one, 0, "no keys found"},
		{"ServiceAccount token", strings.Repeat("eyJhbGciOi.", 100), 1, ""},
		{"short key", one + "\n\nAAAAAAAAAAAAAAAAAAAAAA==", 0, "line 3: 24 characters, a key requires at least 32"},
		{"duplicate", one + "\n" + two + "\n" + one, 0, "line 3: duplicate key"},
		{"two keys on a line", one + " " + two, 0, "line 1: key contains whitespace"},
	} {
		t.Run(test.name, func(t *testing.T) {
			keys, err := ParseKeys([]byte(test.file))
			if test.want == "" {
				if err != nil || len(keys.list) != test.keys {
					t.Errorf("got %v, %v; want %d keys", keys, err, test.keys)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Fatalf("got %v, want %q", err, test.want)
			}
			for _, secret := range []string{one[:12], two[:12], "secret", "AAAA"} {
				if strings.Contains(err.Error(), secret) {
					t.Errorf("the error contains key material: %v", err)
				}
			}
		})
	}
	keys, _ := ParseKeys([]byte(one))
	text := fmt.Sprintf("%v %+v %#v %s %d", keys, keys, keys, keys, keys.Hash())
	decimalBytes := strings.Trim(fmt.Sprint(keys.list[0][:4]), "[]")
	for _, leak := range []string{one[:12], decimalBytes, "uint8"} {
		if strings.Contains(text, leak) {
			t.Errorf("a key is printed: %s", text)
		}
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
				t.Errorf("got a key of %d bytes, want %d", len(key), keySize)
			}
		}
		transport.NewCipher("cluster", keys.list)
		if keys.Hash() == 0 {
			t.Error("got the reserved hash 0")
		}
	})
}

// Requests keep succeeding during a three-step key rotation, after which the old key is rejected. An invalid or missing
// key file is reported, and the previous keys stay in use.
func TestKeyRotation(t *testing.T) {
	f := newFixture(t)
	old, next := GenerateKey(), GenerateKey()
	var members []*testMember
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		members = append(members, f.start(f.newConfigWithKeys(name, old), func(c *Cluster) { c.Handle("test", respondOK) }))
	}
	waitForMembers(t, "n1 n2 n3 n4", members...)
	for _, a := range members {
		a.sub.Drain()
	}
	// Send requests between all members throughout the rotation.
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var sent atomic.Int64
	for i, a := range members {
		wg.Go(func() {
			for n := i; ctx.Err() == nil; n++ {
				to := members[n%len(members)].config.Name
				if err := a.Call(context.WithoutCancel(ctx), to, "test", ""); err != nil {
					t.Error(err)
				}
				sent.Add(1)
			}
		})
	}
	for _, step := range [][]string{{old, next}, {next, old}, {next}} {
		keys, err := ParseKeys([]byte(strings.Join(step, "\n")))
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range members { // rolling update
			before := sent.Load()
			writeKeys(t, a.config.KeyFile, step...)
			for _, other := range members {
				eventually(t, func() (bool, string) {
					m, _ := other.Member(a.config.Name)
					return m.KeySet == keys.Hash() && sent.Load() > before+20, "the new key set has not propagated from " + a.config.Name
				})
			}
		}
	}
	// The retired key no longer decrypts.
	keys, err := ParseKeys([]byte(old))
	if err != nil {
		t.Fatal(err)
	}
	retired := transport.NewCipher(f.label, keys.list)
	for _, a := range members {
		if _, err := a.cipher.Open(transport.KindPacket, retired.Seal(transport.KindPacket, []byte("text"))); !errors.Is(err, transport.ErrWrongKey) {
			t.Errorf("%s: got %v for the retired key, want ErrWrongKey", a.config.Name, err)
		}
	}
	t.Run("invalid key file", func(t *testing.T) {
		a := members[0]
		writeKeys(t, a.config.KeyFile, "not a key")
		eventually(t, func() (bool, string) {
			warnings := a.logs.FilterMessage("failed to reload gossip keys; keeping the previous keys").All()
			return len(warnings) == 1 && strings.Contains(a.Stats().KeyError, "line 1: 9 characters"), "the invalid key file was not reported"
		})
		os.Remove(a.config.KeyFile)
		eventually(t, func() (bool, string) {
			return strings.Contains(a.Stats().KeyError, "no such file"), a.Stats().KeyError
		})
		writeKeys(t, a.config.KeyFile, next)
		eventually(t, func() (bool, string) { return a.Stats().KeyError == "", a.Stats().KeyError })
	})
	stop()
	wg.Wait()
	for _, a := range members {
		if n := a.Stats().Problems[KeyMismatch]; n > 0 {
			t.Errorf("%s failed to decrypt %d messages", a.config.Name, n)
		}
		if departed := a.sub.Drain().Departed; len(departed) > 0 {
			t.Errorf("%s observed unexpected departures: %v", a.config.Name, departed)
		}
	}
}
