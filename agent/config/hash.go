package config

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"reflect"
)

// Hash identifies the content of a configuration file, whatever its comments, its layout and the order of its keys. It leaves
// out gossip and http, which a running agent does not reload.
//
// It is taken before defaults and presets are applied, so that a CLI of one version can tell whether agents of another have
// loaded a file. Changing how it is computed would break that.
type Hash [6]byte

// String returns the hash as 12 hexadecimal digits.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// Hash returns the hash of the file that c was parsed from.
func (c *Config) Hash() Hash { return c.hash }

// IsEquivalentTo reports whether two files have the same effect, for example because one spells out a default.
func (c *Config) IsEquivalentTo(other *Config) bool {
	sameFile := *other
	sameFile.hash = c.hash
	return reflect.DeepEqual(c, &sameFile)
}

// HashOf returns the hash of a file, which may have fields that this version does not know. It fails if the file is not YAML.
func HashOf(data []byte) (Hash, error) {
	data, err := yamlToJSON(data)
	if err != nil {
		return Hash{}, err
	}
	return hashOfJSON(data), nil
}

// hashOfJSON takes the result of yamlToJSON, whose keys are sorted.
func hashOfJSON(data []byte) Hash {
	var fields map[string]json.RawMessage
	_ = json.Unmarshal(data, &fields) // anything but an object has no fields
	delete(fields, "gossip")
	delete(fields, "http")
	data, _ = json.Marshal(fields) // they are valid JSON
	sum := sha256.Sum256(data)
	return Hash(sum[:len(Hash{})])
}
