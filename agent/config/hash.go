package config

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
)

// Hash identifies a configuration. It is a prefix of the SHA-256 of the configuration after defaults and presets are
// applied, so it does not depend on the formatting of the file.
type Hash [6]byte

// String returns the hash as 12 hexadecimal digits.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// Hash returns the hash of c.
func (c *Config) Hash() Hash {
	data, err := json.Marshal(c)
	if err != nil {
		// Unreachable: every field of Config can be encoded.
		panic(fmt.Sprintf("encode configuration: %v", err))
	}
	sum := sha256.Sum256(data)
	return Hash(sum[:len(Hash{})])
}
