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
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"
)

const (
	// keySize is the AES-256 key size in bytes.
	keySize = sha256.Size
	// minKeyLength is the minimum length of a key line. Even in hex, 32 random characters hold 128 bits.
	minKeyLength = 32
)

// Keys is a non-empty list of encryption keys. The first key encrypts, and all keys decrypt.
type Keys struct{ list [][]byte }

// GenerateKey returns a random key, formatted as a line of a key file.
func GenerateKey() string {
	key := make([]byte, keySize)
	rand.Read(key) // never fails
	return base64.StdEncoding.EncodeToString(key)
}

// ParseKeys parses a key file. Each line holds a random token, whose SHA-256 hash is the key. Blank lines and lines
// starting with # are ignored. Errors never contain key material.
func ParseKeys(data []byte) (Keys, error) {
	var keys Keys
	lineNumber := 0
	for line := range strings.Lines(string(data)) {
		lineNumber++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		if len(line) < minKeyLength {
			return Keys{}, fmt.Errorf("line %d: %d characters, a key requires at least %d; generate one with unstale keygen", lineNumber, len(line),
				minKeyLength)
		}
		if strings.ContainsAny(line, " \t") {
			return Keys{}, fmt.Errorf("line %d: key contains whitespace; put each key on its own line", lineNumber)
		}
		key := sha256.Sum256([]byte(line))
		if keys.contains(key[:]) {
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

// CheckKeys returns an error if New would reject these values of Config.KeyFile and Config.Insecure.
func CheckKeys(file string, insecure bool) error {
	switch {
	case file != "":
		_, err := LoadKeys(file)
		return err
	case !insecure:
		return errNoKeyFile
	}
	return nil
}

// LoadKeys reads the key file at path.
func LoadKeys(path string) (Keys, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Keys{}, fmt.Errorf("read the gossip keys: %w", err)
	}
	keys, err := ParseKeys(data)
	if err != nil {
		return Keys{}, fmt.Errorf("read the gossip keys: %s: %w", path, err)
	}
	return keys, nil
}

// Hash returns a fingerprint of the key set and its primary key, for tracking a rotation. It ignores the order of the
// secondary keys, and is safe to publish. It is never 0, which denotes a member without a key file.
func (k Keys) Hash() uint32 {
	h := sha256.New()
	h.Write([]byte("unstale gossip key set v1\x00"))
	h.Write(k.list[0])
	secondary := slices.Clone(k.list[1:])
	slices.SortFunc(secondary, bytes.Compare)
	for _, key := range secondary {
		h.Write(key)
	}
	return max(1, binary.BigEndian.Uint32(h.Sum(nil)))
}

// String returns only the number of keys, to keep key material out of logs.
func (k Keys) String() string { return fmt.Sprintf("%d keys", len(k.list)) }

// GoString redacts the keys for the %#v verb.
func (k Keys) GoString() string { return k.String() }

func (k Keys) contains(key []byte) bool {
	return slices.ContainsFunc(k.list, func(other []byte) bool { return bytes.Equal(other, key) })
}

// equal reports whether k and other have the same keys and the same primary key.
func (k Keys) equal(other Keys) bool {
	if len(k.list) != len(other.list) || !bytes.Equal(k.list[0], other.list[0]) {
		return false
	}
	return !slices.ContainsFunc(k.list, func(key []byte) bool { return !other.contains(key) })
}

// watchKeys polls the key file and applies changes. It keeps the previous keys if the file is invalid.
func (c *Cluster) watchKeys(ctx context.Context) {
	if c.config.KeyFile == "" {
		return
	}
	current := c.initialKeys
	lastErr := ""
	for sleep(ctx, c.config.keyPollInterval) == nil {
		keys, err := LoadKeys(c.config.KeyFile)
		if err == nil && !keys.equal(current) {
			c.cipher.SetKeys(keys.list)
			current = keys
			c.log.Info("reloaded gossip keys", zap.Int("keys", len(keys.list)),
				zap.String("keySet", fmt.Sprintf("%08x", keys.Hash())))
			c.updateMetadata(func(m *Metadata) { m.KeySet = keys.Hash() })
		}
		errText := ""
		if err != nil {
			errText = err.Error()
		}
		if errText != lastErr && err != nil {
			c.log.Warn("failed to reload gossip keys; keeping the previous keys", zap.Error(err))
		}
		lastErr = errText
		c.mu.Lock()
		c.keyError = errText
		c.mu.Unlock()
	}
}
