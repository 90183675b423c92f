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

// encryption seals what goes to other members and opens what comes from them, by AES-256-GCM. Any of the keys opens,
// the first one seals.
//
// memberlist has encryption too. It is not used: it takes up to 20 MiB of each stream before it knows who sent them,
// its version 0.7.0 panics at some messages of whoever has a key, and it reads its keys while others change them.
type Cipher struct {
	label [labelSize]byte
	keys  atomic.Pointer[[]cipher.AEAD]
}

// A sealed message begins with its kind and the beginning of the label's hash. Both are authenticated too.
const (
	labelSize  = 8
	headerSize = 1 + labelSize
	// overhead is by how much a sealed message is longer than its text: by the header, a nonce and a tag.
	Overhead = headerSize + 12 + 16
)

// The kinds of messages. A packet cannot be sent again as the text of a stream.
const (
	KindPacket byte = iota + 1
	KindStream
	kindRejection // the answer to a stream whose message could not be opened: a header alone
)

var (
	ErrWrongKey   = errors.New("its encryption keys differ")
	ErrWrongLabel = errors.New("its label differs: it is another cluster's agent")
	errNotSealed  = errors.New("not a message of an agent of this version")
)

// newEncryption has these keys. Without any it has one that everybody can make who knows the label, so that all agents
// speak alike.
func NewCipher(label string, keys [][]byte) *Cipher {
	hash := sha256.Sum256([]byte(label))
	e := &Cipher{label: [labelSize]byte(hash[:])}
	if len(keys) == 0 {
		open := sha256.Sum256([]byte("unstale gossip without a key\x00" + label))
		keys = [][]byte{open[:]}
	}
	e.SetKeys(keys)
	return e
}

// use replaces the keys.
func (e *Cipher) SetKeys(keys [][]byte) {
	list := make([]cipher.AEAD, len(keys))
	for i, key := range keys {
		block, err := aes.NewCipher(key)
		if err == nil {
			list[i], err = cipher.NewGCMWithRandomNonce(block)
		}
		if err != nil {
			panic(fmt.Sprintf("gossip: a key of %d bytes: %v", len(key), err)) // ParseKeys takes none of another size
		}
	}
	e.keys.Store(&list)
}

// header begins a message that needs so much room in all.
func (e *Cipher) header(kind byte, room int) []byte {
	return append(append(make([]byte, 0, room), kind), e.label[:]...)
}

func (e *Cipher) Seal(kind byte, text []byte) []byte {
	header := e.header(kind, len(text)+Overhead)
	return (*e.keys.Load())[0].Seal(header, nil, text, header)
}

// open opens a message with any of the keys. In a stream errWrongKey can also mean that the other side could not open
// ours.
func (e *Cipher) Open(kind byte, sealed []byte) ([]byte, error) {
	refused := kind == KindStream && len(sealed) == headerSize && sealed[0] == kindRejection
	switch {
	case !refused && (len(sealed) < Overhead || sealed[0] != kind):
		return nil, errNotSealed
	case !bytes.Equal(sealed[1:headerSize], e.label[:]):
		return nil, ErrWrongLabel
	case refused:
		return nil, ErrWrongKey
	}
	for _, key := range *e.keys.Load() {
		if text, err := key.Open(nil, nil, sealed[headerSize:], sealed[:headerSize]); err == nil {
			return text, nil
		}
	}
	return nil, ErrWrongKey
}
