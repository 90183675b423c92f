package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// sealed is a way to the other members on which all is encrypted. Only what opens, and does no harm there, gets to
// memberlist.
type Transport struct {
	memberlist.NodeAwareTransport
	cipher  *Cipher
	refused func(from net.Addr, why error) // told of what does not get to memberlist; it returns at once

	packets chan *memberlist.Packet
	streams chan net.Conn
	limit   *streamLimit
	// exchanges has an element for each full exchange that memberlist answers: its answer has all members.
	exchanges chan struct{}
	stop      sync.Once
	stopped   chan struct{} // closed when memberlist takes no more
	ended     chan struct{} // closed when the inner transport has ended
	workers   sync.WaitGroup
}

const (
	// maxStream is how long the message of a stream may be: a full exchange of 10,000 members whose names have 250
	// bytes. Of 1,000 members it has 150 KB.
	MaxStreamMessageSize = 4 << 20
	// maxIncoming is what all streams may take that others have opened, streamCost what each takes beside its message.
	maxIncoming = 16 << 20
	streamCost  = 16 << 10
	// smallMessage is the size in bytes up to which streamCost covers the message, so that an admitted request never
	// waits for capacity again.
	smallMessage = 1 << 10
	// maxExchanges is how many full exchanges are answered at once.
	maxExchanges = 8
	// incomingTime is how long a stream may take to show its whole message.
	incomingTime = 2 * time.Second
)

// New wraps a transport. It encrypts what is sent, and passes on only what opens and looks right. It starts
// goroutines, which Shutdown ends.
func New(inner memberlist.NodeAwareTransport, cipher *Cipher, refused func(net.Addr, error)) *Transport {
	t := &Transport{
		NodeAwareTransport: inner, cipher: cipher, refused: refused,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn),
		limit: newStreamLimit(maxIncoming, 4*streamCost), exchanges: make(chan struct{}, maxExchanges), stopped: make(chan struct{}),
		ended: make(chan struct{}),
	}
	t.workers.Go(t.takePackets)
	t.workers.Go(t.takeStreams)
	return t
}

func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *Transport) StreamCh() <-chan net.Conn           { return t.streams }

// Shutdown closes the streams that others have opened, then the inner transport. Until that has ended it goes on taking
// what comes, as the inner transport may wait for that.
func (t *Transport) Shutdown() error {
	var err error
	t.stop.Do(func() {
		close(t.stopped)
		t.limit.close()
		err = t.NodeAwareTransport.Shutdown()
		close(t.ended)
	})
	t.workers.Wait()
	return err
}

func (t *Transport) takePackets() {
	for {
		select {
		case packet := <-t.NodeAwareTransport.PacketCh():
			var text []byte
			err := errStrange
			if len(packet.Buf) <= maxPacket {
				text, err = t.cipher.Open(KindPacket, packet.Buf)
			}
			if err == nil {
				err = checkPacket(text)
			}
			if err != nil {
				t.refused(packet.From, err)
				continue
			}
			select {
			case t.packets <- &memberlist.Packet{Buf: text, From: packet.From, Timestamp: packet.Timestamp}:
			case <-t.stopped:
			}
		case <-t.ended:
			return
		}
	}
}

func (t *Transport) takeStreams() {
	for {
		select {
		case conn := <-t.NodeAwareTransport.StreamCh():
			if stream := t.limit.admit(conn, streamCost); stream != nil {
				t.workers.Go(func() { t.receive(stream) })
			}
		case <-t.ended:
			return
		}
	}
}

// receive reads the message of a stream that another has opened, and hands both to memberlist.
func (t *Transport) receive(stream *incomingStream) {
	text, err := t.readFirst(stream)
	if err == nil {
		conn := &sealedConn{Conn: stream, transport: t, text: text, last: true}
		if text[0] == typeExchange {
			select {
			case t.exchanges <- struct{}{}:
				conn.closed = sync.OnceFunc(func() { <-t.exchanges })
			case <-t.stopped:
			}
		}
		select {
		case t.streams <- conn:
			return
		case <-t.stopped:
			conn.Close()
		}
	}
	t.reportRefused(stream.RemoteAddr(), err)
	stream.Close()
}

// reportRefused tells of a stream's message that was refused, not of a stream that ended before one had come.
func (t *Transport) reportRefused(from net.Addr, err error) {
	var network net.Error
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.As(err, &network) {
		t.refused(from, err)
	}
}

// readFirst reads the first message of a stream that another has opened. Who has a key keeps the stream from then on;
// who has a wrong one, or another label, is told so.
func (t *Transport) readFirst(stream *incomingStream) ([]byte, error) {
	if err := stream.SetDeadline(time.Now().Add(incomingTime)); err != nil {
		return nil, err
	}
	text, err := t.read(stream, stream.grow)
	if errors.Is(err, ErrWrongKey) || errors.Is(err, ErrWrongLabel) {
		// So that the other side can say what is wrong. It need not arrive.
		_, _ = stream.Write(frame(t.cipher.header(kindRejection, headerSize)))
	}
	if err != nil {
		return nil, err
	}
	stream.trust()
	return text, checkStream(text)
}

// frame puts a message's length before it, in 4 bytes.
func frame(message []byte) []byte {
	return append(binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(message)), uint32(len(message))), message...)
}

// read reads and opens the next message of a stream, if there is room for it.
func (t *Transport) read(stream io.Reader, room func(bytes int) bool) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(stream, length[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(length[:])
	if size > MaxStreamMessageSize {
		return nil, errNotSealed
	}
	if size > smallMessage && !room(2*int(size)) { // sealed and opened
		return nil, net.ErrClosed
	}
	// The buffer grows with the bytes received, not with the untrusted length prefix.
	message, err := io.ReadAll(io.LimitReader(stream, int64(size)))
	if err != nil {
		return nil, err
	}
	if len(message) < int(size) {
		return nil, io.ErrUnexpectedEOF
	}
	return t.cipher.Open(KindStream, message)
}

func (t *Transport) WriteTo(data []byte, address string) (time.Time, error) {
	return t.WriteToAddress(data, memberlist.Address{Addr: address})
}

func (t *Transport) WriteToAddress(data []byte, a memberlist.Address) (time.Time, error) {
	return t.NodeAwareTransport.WriteToAddress(t.cipher.Seal(KindPacket, data), a)
}

func (t *Transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

func (t *Transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.NodeAwareTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	return &sealedConn{Conn: conn, transport: t}, nil
}

// A sealedConn carries a message each way: memberlist writes each by one Write, and asks only once.
type sealedConn struct {
	net.Conn
	transport *Transport
	text      []byte // that has come and was not read yet
	last      bool   // no more messages are taken
	closed    func() // called by Close; may be nil
}

func (c *sealedConn) Close() error {
	if c.closed != nil {
		c.closed()
	}
	return c.Conn.Close()
}

func (c *sealedConn) Write(data []byte) (int, error) {
	message := frame(c.transport.cipher.Seal(KindStream, data))
	if len(message)-4 > MaxStreamMessageSize {
		return 0, fmt.Errorf("a message of %d bytes, %d can be sent", len(data), MaxStreamMessageSize-Overhead)
	}
	if _, err := c.Conn.Write(message); err != nil {
		return 0, err
	}
	return len(data), nil
}

func (c *sealedConn) Read(data []byte) (int, error) {
	if len(c.text) == 0 {
		if c.last {
			return 0, io.EOF
		}
		c.last = true
		text, err := c.transport.read(c.Conn, func(int) bool { return true })
		if err == nil {
			err = checkStream(text)
		}
		if err != nil {
			c.transport.reportRefused(c.RemoteAddr(), err)
			return 0, err
		}
		c.text = text
	}
	n := copy(data, c.text)
	c.text = c.text[n:]
	return n, nil
}
