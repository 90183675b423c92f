package transport

import (
	"bytes"
	"testing"
)

// Nor does anything that somebody without a key sends.
func FuzzSealed(f *testing.F) {
	e := NewCipher("cluster", nil)
	known := []byte("known") // the fuzzer's processes do not encode a map alike
	f.Add(e.Seal(KindPacket, known))
	f.Add(e.Seal(KindStream, known))
	f.Add(e.header(kindRejection, headerSize))
	f.Fuzz(func(t *testing.T, message []byte) {
		for _, kind := range []byte{KindPacket, KindStream} {
			if text, err := e.Open(kind, message); err == nil && !bytes.Equal(text, known) {
				t.Errorf("%x was opened: %x", message, text)
			}
		}
	})
}
