package transport

import (
	"bytes"
	"testing"
)

// A message cannot be forged without the key.
func FuzzOpen(f *testing.F) {
	c := NewCipher("cluster", nil)
	known := []byte("known") // must be identical in all fuzz workers, unlike an encoded map
	f.Add(c.Seal(KindPacket, known))
	f.Add(c.Seal(KindStream, known))
	f.Add(c.newHeader(kindRejection, headerSize))
	f.Fuzz(func(t *testing.T, message []byte) {
		for _, kind := range []byte{KindPacket, KindStream} {
			if data, err := c.Open(kind, message); err == nil && !bytes.Equal(data, known) {
				t.Errorf("forged message %x was decrypted: %x", message, data)
			}
		}
	})
}
