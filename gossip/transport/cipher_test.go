package transport

import (
	"bytes"
	"testing"
)

// FuzzOpen verifies that a message cannot be forged without the key. The test seals only one plaintext. If Open accepts
// an input, the result must therefore be that plaintext.
func FuzzOpen(f *testing.F) {
	c := NewCipher("cluster", nil)
	// Fuzz workers are separate processes that share their inputs, so the plaintext must be the same in each.
	plaintext := []byte("known")
	f.Add(c.Seal(KindPacket, plaintext))
	f.Add(c.Seal(KindStream, plaintext))
	f.Add(c.newHeader(kindRejection, headerSize))
	f.Fuzz(func(t *testing.T, message []byte) {
		for _, kind := range []byte{KindPacket, KindStream} {
			if data, err := c.Open(kind, message); err == nil && !bytes.Equal(data, plaintext) {
				t.Errorf("forged message %x was decrypted: %x", message, data)
			}
		}
	})
}
