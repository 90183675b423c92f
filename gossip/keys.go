package gossip

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.uber.org/zap"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/internal/textfile"
)

const (
	// keySize is the AES-256 key size in bytes.
	keySize = sha256.Size
	// minKeyLength is the minimum length of a key line. Even in hex, 32 random characters hold 128 bits.
	minKeyLength = 32
	// maxKeyFileMiB is the size limit of a Secret.
	maxKeyFileMiB = 1
	// keyPollInterval is how often the key file is read. A watch would have to follow the symlinks of a Secret
	// volume, and busy nodes run out of inotify instances.
	keyPollInterval = 5 * time.Second
)

// Keys is a non-empty list of encryption keys. The first key encrypts, and all keys decrypt.
type Keys struct{ list [][]byte }

// GenerateKey returns a random key, formatted as a line of a key file.
func GenerateKey() string {
	key := make([]byte, keySize)
	rand.Read(key) // never fails
	return base64.StdEncoding.EncodeToString(key)
}

// ParseKeys parses a key file. Each line holds a random token. The key is the SHA-256 hash of the token. Blank lines
// and lines starting with # are ignored.
//
// The file must have at least one token. Each token must be unique, have at least minKeyLength characters, and contain
// neither whitespace nor invisible characters. Errors never contain key material.
func ParseKeys(data []byte) (Keys, error) {
	var keys Keys
	lineNumber := 0
	for line := range strings.Lines(string(data)) {
		lineNumber++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		// Such a key would look like that of the other agents, but differ from it.
		if strings.ContainsFunc(line, func(r rune) bool { return r == utf8.RuneError || (!unicode.IsPrint(r) && r != '\t') }) {
			return Keys{}, fmt.Errorf("line %d: key contains an invisible character, such as a byte order mark, or has an unknown encoding; "+
				"remove that character, and save the file as UTF-8", lineNumber)
		}
		if len(line) < minKeyLength {
			return Keys{}, fmt.Errorf("line %d: %d characters, a key requires at least %d; generate one with unstale keygen",
				lineNumber, len(line), minKeyLength)
		}
		if strings.ContainsAny(line, " \t") {
			return Keys{}, fmt.Errorf("line %d: key contains whitespace; put each key on its own line", lineNumber)
		}

		key := sha256.Sum256([]byte(line))
		if slices.ContainsFunc(keys.list, func(other []byte) bool { return bytes.Equal(other, key[:]) }) {
			return Keys{}, fmt.Errorf("line %d: duplicate key", lineNumber)
		}
		keys.list = append(keys.list, key[:])
	}

	if len(keys.list) == 0 {
		return Keys{}, errors.New("no keys found; generate one with unstale keygen")
	}
	return keys, nil
}

var errNoKeyFile = errors.New(
	"no keyFile: generate a key with `unstale keygen`, distribute it to all agents, and set gossip.keyFile; on a trusted network, you can set gossip.insecure: true instead")

// CheckKeys validates the values of Config.KeyFile and Config.Insecure by the same rules as New. A key file is required
// unless insecure is true. If a key file is given, it must be valid even in insecure mode.
func CheckKeys(file string, insecure bool) error {
	if file == "" {
		if insecure {
			return nil
		}
		return errNoKeyFile
	}
	_, err := LoadKeys(file)
	return err
}

// LoadKeys reads the key file at path, which is UTF-8, or UTF-16 with a byte order mark.
func LoadKeys(path string) (Keys, error) {
	data, err := textfile.ReadFile(path, maxKeyFileMiB)
	if err != nil {
		return Keys{}, fmt.Errorf("read the gossip keys: %w", err)
	}
	keys, err := ParseKeys(data)
	if err != nil {
		return Keys{}, fmt.Errorf("read the gossip keys: %s: %w", path, err)
	}
	return keys, nil
}

// Hash returns a fingerprint for tracking a key rotation. The fingerprint depends on the set of keys and on which key
// is primary, but not on the order of the secondary keys. It is safe to publish. Hash never returns 0, because 0
// denotes a member without a key file.
func (k Keys) Hash() uint32 {
	secondary := slices.Clone(k.list[1:])
	slices.SortFunc(secondary, bytes.Compare)

	h := sha256.New()
	h.Write([]byte("unstale gossip key set v1\x00"))
	h.Write(k.list[0])
	for _, key := range secondary {
		h.Write(key)
	}
	return max(1, binary.BigEndian.Uint32(h.Sum(nil)))
}

// String returns only the number of keys, to keep key material out of logs.
func (k Keys) String() string { return fmt.Sprintf("%d keys", len(k.list)) }

// GoString redacts the keys for the %#v verb.
func (k Keys) GoString() string { return k.String() }

// watchKeys polls the key file until ctx is canceled. If the file is missing or invalid, the previous keys stay in use.
func (c *Cluster) watchKeys(ctx context.Context) {
	current, lastErr := c.initialKeys, ""
	for c.config.KeyFile != "" && sleep.For(ctx, keyPollInterval) == nil {
		keys, err := LoadKeys(c.config.KeyFile)
		if err != nil {
			if err.Error() != lastErr {
				c.log.Warn("failed to reload gossip keys; keeping the previous keys", zap.Error(err))
			}
			lastErr = err.Error()
			continue
		}

		lastErr = ""
		if !slices.EqualFunc(keys.list, current.list, bytes.Equal) {
			current = keys
			hash := keys.Hash()
			c.cipher.SetKeys(keys.list)
			c.log.Info("reloaded gossip keys", zap.Int("keys", len(keys.list)), zap.String("keySet", fmt.Sprintf("%08x", hash)))
			c.updateMetadata(func(m *Metadata) { m.KeySet = hash })
		}
	}
}
