package transport

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync/atomic"
)

// Cipher encrypts and authenticates messages with AES-256-GCM. It is safe for concurrent use.
//
// It replaces the encryption of memberlist 0.7.0, which buffers up to 20 MiB per unauthenticated stream, panics on some
// authenticated messages, and has a data race in its keyring.
type Cipher struct {
	label [labelSize]byte
	keys  atomic.Pointer[[]cipher.AEAD]
}

// An encrypted message starts with an authenticated header: its kind and a prefix of the label's hash.
const (
	labelSize  = 8
	headerSize = 1 + labelSize
	// nonceSize and tagSize are the standard sizes for GCM.
	nonceSize = 12
	tagSize   = 16
	// Overhead is the number of bytes that Seal adds: header, nonce and tag.
	Overhead = headerSize + nonceSize + tagSize
)

// Message kinds. They prevent a packet from being replayed as a stream message.
const (
	KindPacket byte = iota + 1
	KindStream
	kindRejection // header-only response to a stream that failed to decrypt
)

// Errors returned by Open.
var (
	ErrWrongKey      = errors.New("encryption key mismatch")
	ErrWrongLabel    = errors.New("label mismatch: the peer belongs to another cluster")
	errUnknownFormat = errors.New("unknown message format")
)

// NewCipher returns a Cipher for a cluster label. SetKeys describes the keys. If there are no keys, NewCipher derives a
// key from the label. The derived key preserves the wire format, but provides no security.
func NewCipher(label string, keys [][]byte) *Cipher {
	hash := sha256.Sum256([]byte(label))
	c := &Cipher{label: [labelSize]byte(hash[:])}
	if len(keys) == 0 {
		derived := sha256.Sum256([]byte("unstale gossip without a key\x00" + label))
		keys = [][]byte{derived[:]}
	}
	c.SetKeys(keys)
	return c
}

// SetKeys atomically replaces the keys, of which there must be at least one. The first key encrypts, and all keys
// decrypt. It panics on an invalid AES key size.
func (c *Cipher) SetKeys(keys [][]byte) {
	aeads := make([]cipher.AEAD, len(keys))
	for i, key := range keys {
		block, err := aes.NewCipher(key)
		if err == nil {
			aeads[i], err = cipher.NewGCMWithRandomNonce(block)
		}
		if err != nil {
			panic(fmt.Sprintf("gossip: invalid key of %d bytes: %v", len(key), err))
		}
	}
	c.keys.Store(&aeads)
}

func (c *Cipher) newHeader(kind byte, capacity int) []byte {
	header := make([]byte, 0, capacity)
	header = append(header, kind)
	return append(header, c.label[:]...)
}

// Seal encrypts data with the first key. kind is KindPacket or KindStream. The result consists of a header, a random
// nonce, the ciphertext and the tag. The header is authenticated but not encrypted.
func (c *Cipher) Seal(kind byte, data []byte) []byte {
	header := c.newHeader(kind, len(data)+Overhead)
	primaryKey := (*c.keys.Load())[0]
	// The output is appended to the header, which is also the additional authenticated data.
	return primaryKey.Seal(header, nil, data, header)
}

// Open authenticates and decrypts a message from Seal, trying each key in turn. kind must be the same as in the call to
// Seal. Open returns:
//   - ErrWrongLabel if the message comes from another cluster
//   - ErrWrongKey if no key fits
//
// On a stream, the peer may send a rejection of the local label or key instead of a message. Open returns the same two
// errors for such a rejection.
func (c *Cipher) Open(kind byte, sealed []byte) ([]byte, error) {
	isRejection := kind == KindStream && len(sealed) == headerSize && sealed[0] == kindRejection
	isEncrypted := len(sealed) >= Overhead && sealed[0] == kind
	if !isRejection && !isEncrypted {
		return nil, errUnknownFormat
	}

	header, ciphertext := sealed[:headerSize], sealed[headerSize:]
	if label := header[1:]; !bytes.Equal(label, c.label[:]) {
		return nil, ErrWrongLabel
	}
	if isRejection {
		return nil, ErrWrongKey // the labels match, so the peer rejected the key
	}

	for _, key := range *c.keys.Load() {
		if data, err := key.Open(nil, nil, ciphertext, header); err == nil {
			return data, nil
		}
	}
	return nil, ErrWrongKey
}
