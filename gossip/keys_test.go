package gossip

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/test/framework"
)

// mustParseKeys returns the keys of a key file with the given lines, or fails the test.
func mustParseKeys(t *testing.T, lines ...string) Keys {
	t.Helper()
	keys, err := ParseKeys([]byte(strings.Join(lines, "\n")))
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

// TestParseKeys verifies which key files are accepted, and that neither errors nor formatted Keys reveal a key.
func TestParseKeys(t *testing.T) {
	one, two := GenerateKey(), GenerateKey()
	const shortKey = "AAAAAAAAAAAAAAAAAAAAAA=="
	const leakLength = 12 // even a prefix of a key counts as a leak
	tests := []struct {
		name     string
		file     string
		wantKeys int
		wantErr  string // substring; empty for no error
	}{
		{name: "single key", file: one, wantKeys: 1},
		{name: "comments, blank lines and CRLF", file: "# old\r\n\r\n " + one + " \r\n#\n" + two + "\n\n", wantKeys: 2},
		{name: "empty", file: "", wantErr: "no keys found; generate one with unstale keygen"},
		{name: "only comments", file: "# " + one, wantErr: "no keys found"},
		{name: "ServiceAccount token", file: strings.Repeat("eyJhbGciOi.", 100), wantKeys: 1},
		{
			name:    "short key",
			file:    one + "\n\n" + shortKey,
			wantErr: "line 3: 24 characters, a key requires at least 32",
		},
		{name: "duplicate", file: one + "\n" + two + "\n" + one, wantErr: "line 3: duplicate key"},
		{name: "two keys on a line", file: one + " " + two, wantErr: "line 1: key contains whitespace"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			keys, err := ParseKeys([]byte(test.file))
			checkError(t, err, test.wantErr)
			if len(keys.list) != test.wantKeys {
				t.Errorf("got %d keys, want %d", len(keys.list), test.wantKeys)
			}
			if err != nil && containsAny(err.Error(), one[:leakLength], two[:leakLength], shortKey[:4]) {
				t.Errorf("the error contains key material: %v", err)
			}
		})
	}

	t.Run("formatting is redacted", func(t *testing.T) {
		keys := mustParseKeys(t, one)
		text := fmt.Sprintf("%v %+v %#v %s %d", keys, keys, keys, keys, keys.Hash())

		// Without redaction, %v would print the key as decimal bytes, and %#v as a []uint8 literal.
		decimalBytes := strings.Trim(fmt.Sprint(keys.list[0][:4]), "[]")
		if containsAny(text, one[:leakLength], decimalBytes, "uint8") {
			t.Errorf("a key is printed: %s", text)
		}
	})
}

// TestKeySet verifies that Keys.Hash depends on the set of keys and on the primary key, but not on the order of the
// secondary keys.
func TestKeySet(t *testing.T) {
	a, b, c := GenerateKey(), GenerateKey(), GenerateKey()
	hash := func(lines ...string) uint32 { return mustParseKeys(t, lines...).Hash() }
	if hash(a, b, c) != hash(a, c, b) {
		t.Error("hash depends on the order of secondary keys")
	}
	if hash(a) == hash(b) {
		t.Error("different keys have the same hash")
	}

	otherHashes := map[string]uint32{
		"only the primary key":   hash(a),
		"one secondary key less": hash(a, b),
		"b as the primary key":   hash(b, a, c),
		"c as the primary key":   hash(c, a, b),
		"no key file":            0,
	}
	for name, other := range otherHashes {
		if hash(a, b, c) == other {
			t.Errorf("the hash is the same with %s", name)
		}
	}
}

// FuzzParseKeys verifies that parsing never panics, and that any keys it accepts are usable and have a nonzero hash.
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
		transport.NewCipher("cluster", keys.list) // panics on an invalid key
		if keys.Hash() == 0 {
			t.Error("got the reserved hash 0")
		}
	})
}

// TestKeyRotation verifies that requests keep succeeding during a three-step key rotation, after which the old key is
// rejected. It also verifies that an invalid or missing key file is reported, and that the previous keys stay in use.
func TestKeyRotation(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		oldKey, newKey := GenerateKey(), GenerateKey()
		var members []*testMember
		for _, name := range []string{"n1", "n2", "n3", "n4"} {
			members = append(members, f.start(f.newConfigWithKeys(name, oldKey), handleTestMethod))
		}
		waitForMembers(t, "n1 n2 n3 n4", members...)
		for _, member := range members {
			member.sub.Drain() // discard the changes from startup
		}

		// Distribute the new key, make it the primary key, and retire the old key.
		rollOutKeys(t, members, oldKey, newKey)
		rollOutKeys(t, members, newKey, oldKey)
		rollOutKeys(t, members, newKey)

		// The retired key no longer decrypts.
		retiredCipher := transport.NewCipher(f.label, mustParseKeys(t, oldKey).list)
		sealed := retiredCipher.Seal(transport.KindPacket, []byte("text"))
		for _, member := range members {
			_, err := member.cipher.Open(transport.KindPacket, sealed)
			if !errors.Is(err, transport.ErrWrongKey) {
				t.Errorf("%s: got %v for the retired key, want ErrWrongKey", member.config.Name, err)
			}
		}

		// An invalid file is reported once.
		member := members[0]
		writeKeys(t, member.config.KeyFile, "not a key") // 9 characters, which is too short
		warnings := func() int {
			time.Sleep(3 * keyPollInterval)
			return member.logs.FilterLevelExact(zapcore.WarnLevel).FilterFieldKey("error").Len()
		}
		framework.Equal(t, warnings(), 1)
		checkCalls(t, members)

		// A missing file is reported too.
		os.Remove(member.config.KeyFile)
		framework.Equal(t, warnings(), 2)
		checkCalls(t, members)

		// A valid file is applied again.
		rollOutKeys(t, members, newKey, oldKey)

		// No message was undecryptable and no member was declared dead at any point.
		for _, member := range members {
			if count := member.Stats().Problems[KeyMismatch]; count > 0 {
				t.Errorf("%s failed to decrypt %d messages", member.config.Name, count)
			}
			if departed := member.sub.Drain().Departed; len(departed) > 0 {
				t.Errorf("%s observed unexpected departures: %v", member.config.Name, departed)
			}
		}
	})
}

// rollOutKeys writes the given keys to the key file of one member at a time, like a rolling update. After each write,
// it waits until all members see the new key set, and verifies that they can still call each other.
func rollOutKeys(t *testing.T, members []*testMember, keys ...string) {
	t.Helper()
	wantKeySet := mustParseKeys(t, keys...).Hash()
	for _, updated := range members {
		name := updated.config.Name
		writeKeys(t, updated.config.KeyFile, keys...)
		for _, observer := range members {
			eventually(t, func() (bool, string) {
				got, _ := observer.Member(name)
				return got.KeySet == wantKeySet, observer.config.Name + " has not seen the new key set of " + name
			})
		}
		checkCalls(t, members)
	}
}

// checkCalls verifies that each member can call the method "test" on every member.
func checkCalls(t *testing.T, members []*testMember) {
	t.Helper()
	for _, sender := range members {
		for _, recipient := range members {
			checkError(t, sender.Call(t.Context(), recipient.config.Name, "test", ""), "")
		}
	}
}
