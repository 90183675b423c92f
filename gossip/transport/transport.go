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

	"github.com/unstale/unstale/internal/deadline"
)

// Transport is a memberlist transport that encrypts all traffic, and delivers only authenticated, well-formed messages.
type Transport struct {
	memberlist.NodeAwareTransport
	cipher   *Cipher
	onReject func(from net.Addr, err error)

	packets chan *memberlist.Packet
	streams chan net.Conn
	limiter *streamLimiter
	// pushPulls is a semaphore for inbound push/pulls, whose responses contain all members.
	pushPulls chan struct{}
	// packetStreams is a semaphore for the outbound streams that carry packets while UDP is blocked.
	packetStreams chan struct{}
	udp           udpMonitor

	stopOnce     sync.Once
	stopping     chan struct{} // closed when Shutdown starts
	innerStopped chan struct{} // closed when the inner transport has shut down
	workers      sync.WaitGroup
}

const (
	// MaxStreamMessageSize limits a stream message, in bytes. It fits a push/pull of 10,000 members with 250-byte
	// names. A typical push/pull of 1,000 members is 150 KB.
	MaxStreamMessageSize = 4 << 20
	// maxInboundBytes is the budget for all inbound streams. streamCost estimates the goroutine and buffers of one
	// stream.
	maxInboundBytes = 16 << 20
	streamCost      = 16 << 10
	// hostShare is the size in bytes of the waiting streams that one host can have before they are evicted
	// without delay.
	hostShare = 4 * streamCost
	// frameHeaderSize is the size in bytes of the length that precedes each stream message.
	frameHeaderSize = 4
	// smallMessageSize is the size in bytes up to which streamCost covers the message, so that an admitted request
	// never waits for capacity again.
	smallMessageSize = 1 << 10
	// maxPushPulls limits concurrent inbound push/pulls.
	maxPushPulls = 8
	// readTimeout limits the time for an inbound stream to deliver its message, and then that for a push/pull to get a slot.
	readTimeout = 2 * time.Second
)

// New returns a Transport that encrypts the traffic of the inner transport. The Transport receives messages from now
// until Shutdown. It calls onReject for each rejected message, possibly concurrently. It calls onFallback with true when it
// starts to send packets over TCP as well, and with false when it stops. Neither callback may block or use the Transport.
func New(inner memberlist.NodeAwareTransport, cipher *Cipher, onReject func(net.Addr, error), onFallback func(bool)) *Transport {
	t := &Transport{
		NodeAwareTransport: inner,
		cipher:             cipher,
		onReject:           onReject,
		packets:            make(chan *memberlist.Packet),
		streams:            make(chan net.Conn),
		limiter:            newStreamLimiter(maxInboundBytes, hostShare),
		pushPulls:          make(chan struct{}, maxPushPulls),
		packetStreams:      make(chan struct{}, maxPacketStreams),
		udp:                udpMonitor{onChange: onFallback},
		stopping:           make(chan struct{}),
		innerStopped:       make(chan struct{}),
	}
	t.workers.Go(t.receivePackets)
	t.workers.Go(t.acceptStreams)
	return t
}

// PacketCh returns the decrypted, validated packets.
func (t *Transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh returns the inbound streams whose request has been validated.
func (t *Transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown closes the inbound streams and the inner transport, and waits for all goroutines.
//
// The inner transport cannot shut down while its listeners are blocked on a channel send. receivePackets and
// acceptStreams therefore keep draining the channels until t.innerStopped is closed.
func (t *Transport) Shutdown() error {
	var err error
	t.stopOnce.Do(func() {
		close(t.stopping)
		t.limiter.close()
		err = t.NodeAwareTransport.Shutdown()
		close(t.innerStopped)
		// The inner transport has aborted its dials. Taking every slot waits for them, and prevents new ones.
		for range maxPacketStreams {
			t.packetStreams <- struct{}{}
		}
	})
	t.workers.Wait()
	return err
}

func (t *Transport) receivePackets() {
	for {
		select {
		case packet := <-t.NodeAwareTransport.PacketCh():
			data, err := t.openPacket(packet.Buf)
			if err != nil {
				t.onReject(packet.From, err)
				continue
			}
			t.udp.received()
			t.deliver(&memberlist.Packet{Buf: data, From: packet.From, Timestamp: packet.Timestamp})
		case <-t.innerStopped:
			return
		}
	}
}

func (t *Transport) deliver(packet *memberlist.Packet) {
	select {
	case t.packets <- packet:
	case <-t.stopping:
	}
}

func (t *Transport) openPacket(sealed []byte) ([]byte, error) {
	if len(sealed) > maxPacketSize {
		return nil, errMalformed
	}
	data, err := t.cipher.Open(KindPacket, sealed)
	if err != nil {
		return nil, err
	}
	if err := checkPacket(data); err != nil {
		return nil, err
	}
	return data, nil
}

// acceptStreams blocks while the limiter's budget is exhausted, which applies backpressure to the peers.
func (t *Transport) acceptStreams() {
	for {
		select {
		case conn := <-t.NodeAwareTransport.StreamCh():
			stream := t.limiter.admit(conn, streamCost)
			if stream != nil { // nil if the limiter has closed conn
				t.workers.Go(func() { t.handleStream(stream) })
			}
		case <-t.innerStopped:
			return
		}
	}
}

// handleStream hands a stream over to memberlist once its request is validated. If the stream carries a packet, memberlist
// gets only the packet, which counts toward the limiter's budget until then.
func (t *Transport) handleStream(stream *inboundStream) {
	request, isPacket, err := t.readRequest(stream)
	if err != nil {
		t.reportRejected(stream.RemoteAddr(), err)
		stream.Close()
		return
	}
	if isPacket {
		stream.markServed()
		t.deliver(&memberlist.Packet{Buf: request, From: stream.RemoteAddr(), Timestamp: time.Now()})
		stream.Close()
		return
	}
	conn := &encryptedConn{Conn: stream, transport: t, unread: request, received: true}

	// A push/pull holds a slot until the stream is closed. It can be evicted while it waits for one, because anyone can replay
	// a recorded push/pull on enough connections to use up the budget.
	if request[0] == pushPullMsg {
		select {
		case t.pushPulls <- struct{}{}:
			conn.onClose = sync.OnceFunc(func() { <-t.pushPulls })
		case <-stream.done:
			return
		case <-time.After(deadline.Of(readTimeout)): // a real sender has given up by then
			stream.Close()
			return
		}
	}

	stream.markServed()
	select {
	case t.streams <- conn:
	case <-t.stopping:
		conn.Close()
	}
}

// reportRejected skips EOFs and network errors, which do not mean that the peer sent an invalid message.
func (t *Transport) reportRejected(from net.Addr, err error) {
	var netErr net.Error
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, &netErr) {
		return
	}
	t.onReject(from, err)
}

func (t *Transport) readRequest(stream *inboundStream) (data []byte, isPacket bool, err error) {
	if err := stream.SetDeadline(time.Now().Add(deadline.Of(readTimeout))); err != nil {
		return nil, false, err
	}
	sealed, err := readFrame(stream, stream.grow)
	if err != nil {
		return nil, false, err
	}

	isPacket = len(sealed) > 0 && sealed[0] == KindPacket
	if isPacket {
		data, err = t.openPacket(sealed)
	} else {
		data, err = t.openStreamMessage(sealed)
	}
	if errors.Is(err, ErrWrongKey) || errors.Is(err, ErrWrongLabel) {
		// Best effort: this lets the peer report the mismatch.
		rejection := t.cipher.newHeader(kindRejection, headerSize)
		_, _ = stream.Write(encodeFrame(rejection))
	}
	return data, isPacket, err
}

func (t *Transport) openStreamMessage(sealed []byte) ([]byte, error) {
	data, err := t.cipher.Open(KindStream, sealed)
	if err != nil {
		return nil, err
	}
	return data, checkStream(data)
}

// encodeFrame prefixes a message with its 4-byte big-endian length.
func encodeFrame(message []byte) []byte {
	frame := make([]byte, 0, frameHeaderSize+len(message))
	frame = binary.BigEndian.AppendUint32(frame, uint32(len(message)))
	return append(frame, message...)
}

// readFrame reads one length-prefixed message. It first reserves the memory for a large one.
func readFrame(stream io.Reader, reserve func(bytes int) bool) ([]byte, error) {
	var length [frameHeaderSize]byte
	if _, err := io.ReadFull(stream, length[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(length[:])
	if size > MaxStreamMessageSize {
		return nil, errUnknownFormat
	}

	// The ciphertext and the plaintext are in memory at the same time.
	if size > smallMessageSize && !reserve(2*int(size)) {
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
	return message, nil
}

// WriteTo encrypts and sends a packet.
func (t *Transport) WriteTo(data []byte, address string) (time.Time, error) {
	return t.WriteToAddress(data, memberlist.Address{Addr: address})
}

// WriteToAddress encrypts and sends a packet. While UDP is blocked, it also sends the packet over TCP. It then ignores
// errors from UDP, which a firewall on this host can cause.
func (t *Transport) WriteToAddress(data []byte, address memberlist.Address) (time.Time, error) {
	sealed := t.cipher.Seal(KindPacket, data)
	blocked := t.udp.sent(time.Now())
	sentAt, err := t.NodeAwareTransport.WriteToAddress(sealed, address)
	if !blocked {
		return sentAt, err
	}
	t.sendOverTCP(sealed, address)
	return time.Now(), nil
}

// DialTimeout opens an encrypted stream.
func (t *Transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

// DialAddressTimeout opens an encrypted stream.
func (t *Transport) DialAddressTimeout(address memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.NodeAwareTransport.DialAddressTimeout(address, timeout)
	if err != nil {
		return nil, err
	}
	return &encryptedConn{Conn: conn, transport: t}, nil
}

// encryptedConn carries one message in each direction. memberlist sends each message with a single Write.
type encryptedConn struct {
	net.Conn
	transport *Transport
	unread    []byte // plaintext not yet returned by Read
	received  bool   // whether the inbound message has been received
	onClose   func() // optional
}

func (c *encryptedConn) Close() error {
	if c.onClose != nil {
		c.onClose()
	}
	return c.Conn.Close()
}

// Write encrypts data and sends it as one length-prefixed message. It returns the number of plaintext bytes written, and
// fails without sending anything if the peer would reject the message as too large.
func (c *encryptedConn) Write(data []byte) (int, error) {
	sealed := c.transport.cipher.Seal(KindStream, data)
	if len(sealed) > MaxStreamMessageSize {
		return 0, fmt.Errorf("message of %d bytes exceeds the limit of %d", len(data), MaxStreamMessageSize-Overhead)
	}
	if _, err := c.Conn.Write(encodeFrame(sealed)); err != nil {
		return 0, err
	}
	return len(data), nil
}

// Read returns the plaintext of the peer's only message, followed by io.EOF. On an inbound stream, the transport has
// already received the message. On an outbound stream, the first Read waits for the message.
func (c *encryptedConn) Read(data []byte) (int, error) {
	if !c.received {
		c.received = true
		response, err := readFrame(c.Conn, func(int) bool { return true }) // only inbound streams are limited
		if err == nil {
			response, err = c.transport.openStreamMessage(response)
		}
		if err != nil {
			c.transport.reportRejected(c.RemoteAddr(), err)
			return 0, err
		}
		c.unread = response
	}

	if len(c.unread) == 0 {
		return 0, io.EOF
	}
	n := copy(data, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}
