package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/gossip/transport"
)

// Message types, from memberlist's net.go.
const (
	pingMsg, indirectPingMsg, ackMsg, deadMsg, pushPullMsg = 0, 1, 2, 5, 6
	compoundMsg, userMsg, nackMsg, crcMsg                  = 7, 8, 11, 12
)

// memberIncarnation is the start time of all simulated members, which makes them old enough to be elected.
const memberIncarnation = 1

var (
	lanConfig = memberlist.DefaultLANConfig()
	msgpack   = &codec.MsgpackHandle{}
)

type fields = map[string]any

// messageHeader holds the fields that the members read from the agent's messages.
type messageHeader struct {
	SeqNo, UserMsgLen int
	Node              string
}

// memberState is an element of a push/pull.
type memberState struct {
	Name            string
	Addr, Meta, Vsn []byte
	Port            uint16
	Incarnation     uint32
	State           memberlist.NodeStateType
}

// simulatedMembers plays all members of a cluster but one, the agent. memberlist sends to random members, so on average
// each member receives what one member sends. The simulation therefore runs the schedule of one member (state.go), and
// sends everything to the agent. It ignores network errors: the benchmark checks what the agent has learned.
type simulatedMembers struct {
	names   []string // the first is the agent's
	agent   *net.UDPAddr
	cipher  *transport.Cipher
	packets *net.UDPConn // all members share this address, and accept streams at it

	// Encrypted bytes from and to the agent, without push/pulls.
	sent, received atomic.Int64
	pushPullSize   atomic.Int64
	agentIsQuiet   atomic.Bool  // its last ack carried no gossip
	running        atomic.Int64 // the members from this index on are stopping

	mu      sync.Mutex
	states  []memberState // in the order of names; nil until the agent joins
	backlog [][]byte      // gossip that the agent is yet to receive
}

// run serves the agent until ctx is done.
func (m *simulatedMembers) run(ctx context.Context, streams net.Listener) {
	defer m.packets.Close()
	defer streams.Close()
	go func() {
		buffer := make([]byte, lanConfig.UDPBufferSize+100)
		for n, err := m.packets.Read(buffer); err == nil; n, err = m.packets.Read(buffer) {
			m.handlePacket(buffer[:n])
		}
	}()
	go func() {
		for conn, err := streams.Accept(); err == nil; conn, err = streams.Accept() {
			go m.handleStream(conn)
		}
	}()

	probes, gossips := time.Tick(lanConfig.ProbeInterval), time.Tick(lanConfig.GossipInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-probes:
			m.ping()
		case <-gossips:
			for range lanConfig.GossipNodes {
				m.sendPacket()
			}
		}
	}
}

func (m *simulatedMembers) ping() {
	source := m.packets.LocalAddr().(*net.UDPAddr)
	m.sendPacket(encodeMessage(pingMsg, fields{
		"SeqNo": rand.Uint32(), "Node": m.names[0], "SourceAddr": []byte(source.IP), "SourcePort": source.Port, "SourceNode": m.names[1],
	}))
}

// sendPacket sends the messages, and as much of the backlog as fits.
func (m *simulatedMembers) sendPacket(messages ...[]byte) {
	const lengthSize = 2
	free := lanConfig.UDPBufferSize - transport.Overhead - lengthSize*(1+len(messages)) - len(slices.Concat(messages...))
	m.mu.Lock()
	for len(m.backlog) > 0 && lengthSize+len(m.backlog[0]) <= free {
		free -= lengthSize + len(m.backlog[0])
		messages, m.backlog = append(messages, m.backlog[0]), m.backlog[1:]
	}
	m.mu.Unlock()
	if len(messages) == 0 {
		return
	}

	data := []byte{compoundMsg, byte(len(messages))}
	for _, message := range messages {
		data = binary.BigEndian.AppendUint16(data, uint16(len(message)))
	}
	data = append(data, slices.Concat(messages...)...)
	data = append(binary.BigEndian.AppendUint32([]byte{crcMsg}, crc32.ChecksumIEEE(data)), data...)
	n, _ := m.packets.WriteToUDP(m.cipher.Seal(transport.KindPacket, data), m.agent)
	m.received.Add(int64(n))
}

// handlePacket answers a probe, which is always the first message of its packet.
func (m *simulatedMembers) handlePacket(sealed []byte) {
	m.sent.Add(int64(len(sealed)))
	data, err := m.cipher.Open(transport.KindPacket, sealed)
	if err != nil {
		return
	}
	if data[0] == crcMsg {
		data = data[1+crc32.Size:]
	}
	isCompound := data[0] == compoundMsg
	if isCompound {
		data = data[2+2*int(data[1]):]
	}
	var probe messageHeader
	_ = codec.NewDecoderBytes(data[1:], msgpack).Decode(&probe)

	switch kind := data[0]; {
	case kind == ackMsg:
		m.agentIsQuiet.Store(!isCompound)
	case (kind == pingMsg || kind == indirectPingMsg) && !m.hasLeft(probe.Node):
		m.sendPacket(encodeMessage(ackMsg, fields{"SeqNo": probe.SeqNo, "Payload": nil}))
	case kind == indirectPingMsg:
		time.AfterFunc(lanConfig.ProbeTimeout, func() { m.sendPacket(encodeMessage(nackMsg, fields{"SeqNo": probe.SeqNo})) })
	}
}

func (m *simulatedMembers) hasLeft(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.states != nil && m.states[slices.Index(m.names, name)].State == memberlist.StateLeft
}

// handleStream answers a push/pull, a probe, or a request of gossip.Cluster.Call.
func (m *simulatedMembers) handleStream(conn net.Conn) {
	defer conn.Close()
	data, size, err := m.readStream(conn)
	if err != nil {
		return
	}
	var header messageHeader
	decoder := codec.NewDecoderBytes(data[1:], msgpack)
	_ = decoder.Decode(&header)

	if data[0] == pushPullMsg {
		var first memberState
		_ = decoder.Decode(&first)
		_, _ = m.writeStream(conn, m.encodeStates(first))
		return
	}
	m.sent.Add(int64(size))
	if data[0] == pingMsg && !m.hasLeft(header.Node) {
		_, _ = m.writeStream(conn, encodeMessage(ackMsg, fields{"SeqNo": header.SeqNo}))
	}
	var request struct {
		ID         uint64
		To, Method string
	}
	if json.Unmarshal(data[len(data)-header.UserMsgLen:], &request) == nil && request.Method != "" && !m.hasLeft(request.To) {
		member, response := slices.Index(m.names, request.To), fields{"id": request.ID}
		if request.Method == "running" && int64(member) >= m.running.Load() {
			response["error"] = "the agent is shutting down"
		}
		m.sendRPC(member, response)
	}
}

// encodeStates returns a push/pull. The first call takes the joining agent's state, from which the members copy their
// versions and metadata.
func (m *simulatedMembers) encodeStates(agent memberState) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.states == nil {
		member := agent
		member.Port = uint16(m.packets.LocalAddr().(*net.UDPAddr).Port)
		member.Meta = slices.Clone(agent.Meta)
		binary.BigEndian.PutUint64(member.Meta[8:], memberIncarnation) // see gossip/member.go
		m.states = []memberState{agent}
		for _, member.Name = range m.names[1:] {
			m.states = append(m.states, member)
		}
	}
	values := []any{fields{"Nodes": len(m.states), "UserStateLen": 0, "Join": false}}
	for _, i := range rand.Perm(len(m.states)) {
		values = append(values, m.states[i])
	}
	return encodeMessage(pushPullMsg, values...)
}

// pushPull exchanges all members with the agent.
func (m *simulatedMembers) pushPull() error {
	request := m.encodeStates(memberState{})
	conn, err := m.dial(1)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := m.writeStream(conn, request); err != nil {
		return err
	}
	_, size, err := m.readStream(conn)
	m.pushPullSize.Store(int64(size))
	return err
}

// pushPullPeriod returns the average time between a member's push/pulls: it starts one per interval (pushPullScale in
// memberlist's util.go), and serves one.
func (m *simulatedMembers) pushPullPeriod() time.Duration {
	return time.Duration(max(1, math.Ceil(math.Log2(float64(len(m.names))/32))+1)) * lanConfig.PushPullInterval / 2
}

// leave makes all members from the given index on leave. Each of the others retransmits each departure a number of times
// (retransmitLimit in memberlist's util.go), so the agent receives it that often, in no particular order.
func (m *simulatedMembers) leave(from int) {
	retransmits := lanConfig.RetransmitMult * int(math.Ceil(math.Log10(float64(len(m.names)+1))))
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := from; i < len(m.states); i++ {
		state := &m.states[i]
		state.State = memberlist.StateLeft
		message := encodeMessage(deadMsg, fields{"Incarnation": state.Incarnation, "Node": state.Name, "From": state.Name})
		m.backlog = append(m.backlog, slices.Repeat([][]byte{message}, retransmits)...)
	}
	rand.Shuffle(len(m.backlog), func(i, j int) { m.backlog[i], m.backlog[j] = m.backlog[j], m.backlog[i] })
}

func (m *simulatedMembers) isQuiet() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.backlog) == 0
}

// sendRPC sends a request or a response from a member to the agent; see gossip/rpc.go.
func (m *simulatedMembers) sendRPC(member int, message fields) {
	message["version"], message["from"], message["to"] = 1, m.names[member], m.names[0]
	payload, _ := json.Marshal(message)
	if conn, err := m.dial(member); err == nil {
		defer conn.Close()
		n, _ := m.writeStream(conn, append(encodeMessage(userMsg, fields{"UserMsgLen": len(payload)}), payload...))
		m.received.Add(int64(n))
	}
}

// dial uses one source IP per member, because the agent limits the streams of each host.
func (m *simulatedMembers) dial(member int) (net.Conn, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(member>>8), byte(member))}}
	return dialer.Dial("tcp", m.agent.String())
}

func (m *simulatedMembers) writeStream(conn net.Conn, data []byte) (size int, err error) {
	sealed := m.cipher.Seal(transport.KindStream, data)
	return conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(sealed))), sealed...))
}

func (m *simulatedMembers) readStream(conn net.Conn) (data []byte, size int, err error) {
	var length uint32
	if err := binary.Read(conn, binary.BigEndian, &length); err != nil {
		return nil, 0, err
	}
	sealed := make([]byte, length)
	if _, err := io.ReadFull(conn, sealed); err != nil {
		return nil, 0, err
	}
	data, err = m.cipher.Open(transport.KindStream, sealed)
	return data, binary.Size(length) + len(sealed), err
}

func encodeMessage(kind byte, values ...any) []byte {
	buffer := bytes.NewBuffer([]byte{kind})
	encoder := codec.NewEncoder(buffer, msgpack)
	for _, value := range values {
		encoder.MustEncode(value)
	}
	return buffer.Bytes()
}
