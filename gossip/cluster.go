package gossip

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

// Cluster is the local member of a gossip cluster. All methods except Handle are safe for concurrent use.
type Cluster struct {
	config      Config
	log         *zap.Logger
	initialKeys Keys // empty in insecure mode
	cipher      *transport.Cipher
	cache       *memberCache
	problems    *problemRecorder
	handlers    map[string]Handler // read-only once Run is called

	ready    chan struct{} // closed after the first join attempt
	quit     chan struct{} // closed to stop Run
	done     chan struct{} // closed when Run has finished
	dirty    chan struct{} // size 1: metadata changed
	tasks    chan func()   // work deferred from memberlist's callbacks
	inflight chan struct{} // semaphore for inbound requests

	lastConflict atomic.Int64 // when another address last claimed the local name, in Unix nanoseconds
	stats        counters

	mu       sync.Mutex
	meta     Metadata                  // guarded by mu
	keyError string                    // guarded by mu; error of the last key reload
	list     *memberlist.Memberlist    // guarded by mu; nil unless running
	address  netip.AddrPort            // guarded by mu; advertised address
	state    state                     // guarded by mu
	pending  map[uint64]pendingRequest // guarded by mu; outbound requests by ID
	lastID   uint64                    // guarded by mu
	workers  sync.WaitGroup            // Add is guarded by mu and allowed only while running
}

// state is the lifecycle phase of a Cluster.
type state int

const (
	stateIdle     state = iota // Run has not been called
	stateRunning               // list is set
	stateStopping              // shutdown has started; list is still usable
	stateStopped               // list must not be used
)

// New applies defaults, validates cfg and loads the keys. Call Run to start the member.
func New(cfg Config) (*Cluster, error) {
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if cfg.RejoinInterval == 0 {
		cfg.RejoinInterval = defaultRejoinInterval
	}
	if cfg.keyPollInterval == 0 {
		cfg.keyPollInterval = defaultKeyPollInterval
	}
	if cfg.StartTime.IsZero() {
		cfg.StartTime = time.Now()
	}
	if cfg.Transport == nil {
		cfg.Transport = NewSocketTransport
	}
	if cfg.AdvertiseAddress == "" {
		cfg.AdvertiseAddress = cfg.BindAddress
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	c := &Cluster{
		config:   cfg,
		log:      cfg.Logger,
		cache:    newMemberCache(),
		problems: newProblemRecorder(cfg.Logger),
		handlers: make(map[string]Handler),
		ready:    make(chan struct{}),
		quit:     make(chan struct{}),
		done:     make(chan struct{}),
		dirty:    make(chan struct{}, 1),
		tasks:    make(chan func(), maxQueuedTasks),
		inflight: make(chan struct{}, maxInflightRequests),
		pending:  make(map[uint64]pendingRequest),
		lastID:   rand.Uint64(), // avoids matching responses meant for a previous incarnation
		meta: Metadata{
			Role: cfg.Role, Version: cfg.Version,
			Incarnation: uint64(cfg.StartTime.UnixNano()),
		},
	}
	// Truncate as encode does, because publishMetadata compares this value with the decoded one.
	c.meta.Version = c.meta.Version[:min(len(c.meta.Version), MaxMetadataSize-metadataHeaderSize)]
	if cfg.KeyFile != "" {
		keys, err := LoadKeys(cfg.KeyFile)
		if err != nil {
			return nil, err
		}
		c.initialKeys = keys
		c.meta.KeySet = keys.Hash()
	}
	c.cipher = transport.NewCipher(cfg.Label, c.initialKeys.list)
	return c, nil
}

// Run participates in gossip until ctx is canceled, or Leave or Close is called. On cancellation it leaves the cluster,
// waiting up to LeaveTimeout for the broadcast. Run can be called only once. It returns an error if memberlist fails to
// start or shut down; unreachable peers are not an error.
func (c *Cluster) Run(ctx context.Context) error {
	list, reclaimTime, err := c.start()
	if err != nil {
		return err
	}
	workerCtx, cancel := context.WithCancel(ctx)
	for _, loop := range []func(context.Context){
		c.runJoinLoop,
		func(ctx context.Context) { c.runAnnouncer(ctx, list, reclaimTime) },
		c.watchKeys,
	} {
		c.startWorker(func() { loop(workerCtx) })
	}
	drained := make(chan struct{})
	stopDraining := make(chan struct{})
	go func() {
		defer close(drained)
		c.runTasks(stopDraining)
	}()

	select {
	case <-ctx.Done():
		if err := c.stop(LeaveTimeout); err != nil {
			c.log.Warn("leave broadcast did not complete; peers will detect the departure by probing", zap.Error(err))
		}
	case <-c.quit:
	}
	<-c.quit // wait for a concurrent Leave
	cancel()
	c.mu.Lock()
	c.state = stateStopped
	c.list = nil
	c.mu.Unlock()
	err = list.Shutdown() // closes all streams, which unblocks the workers
	c.workers.Wait()
	close(stopDraining)
	<-drained
	close(c.done)
	if err != nil {
		return fmt.Errorf("stop gossip: %w", err)
	}
	return nil
}

// start moves the cluster to stateRunning. It returns the memberlist and its DeadNodeReclaimTime.
func (c *Cluster) start() (*memberlist.Memberlist, time.Duration, error) {
	c.mu.Lock()
	idle := c.state == stateIdle
	c.mu.Unlock()
	if !idle {
		return nil, 0, fmt.Errorf("gossip cannot run twice: %w", ErrNotRunning)
	}
	cfg := c.memberlistConfig()
	list, address, err := c.createMemberlist(cfg) // calls NodeMeta, so c.mu must not be held
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state != stateIdle { // closed concurrently
		if err == nil {
			err = list.Shutdown()
		}
		return nil, 0, errors.Join(ErrNotRunning, err)
	}
	if err != nil {
		c.state = stateStopped
		close(c.done)
		return nil, 0, err
	}
	c.list = list
	c.address = address
	c.state = stateRunning
	c.log.Info("gossip is running", zap.Stringer("address", c.address), zap.Bool("keyFile", c.config.KeyFile != ""))
	return list, cfg.DeadNodeReclaimTime, nil
}

// createMemberlist starts the transport and memberlist, and returns the advertised address.
func (c *Cluster) createMemberlist(cfg *memberlist.Config) (*memberlist.Memberlist, netip.AddrPort, error) {
	inner, err := c.config.Transport(cfg)
	if err != nil {
		return nil, netip.AddrPort{}, err
	}
	encrypted := transport.New(inner, c.cipher, c.recordRejected)
	cfg.Transport = encrypted
	list, err := memberlist.Create(cfg)
	if err != nil {
		_ = encrypted.Shutdown()
		return nil, netip.AddrPort{}, fmt.Errorf("start gossip: %w", err)
	}
	return list, advertisedAddress(cfg), nil
}

// advertisedAddress returns the address that peers connect to.
func advertisedAddress(cfg *memberlist.Config) netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(cfg.AdvertiseAddr).Unmap(), uint16(cfg.AdvertisePort))
}

// startWorker runs f in a goroutine that Run waits for. It returns false if the cluster is not running.
func (c *Cluster) startWorker(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state != stateRunning && c.state != stateStopping {
		return false
	}
	c.workers.Go(f)
	return true
}

// getMemberlist returns the running memberlist, or ErrNotRunning.
func (c *Cluster) getMemberlist() (*memberlist.Memberlist, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.list == nil {
		return nil, ErrNotRunning
	}
	return c.list, nil
}

// stop broadcasts a leave, unless leaveTimeout is 0, and signals Run to return. Only the first call has an effect,
// because memberlist panics on Leave after Shutdown.
func (c *Cluster) stop(leaveTimeout time.Duration) error {
	c.mu.Lock()
	switch c.state {
	case stateIdle:
		c.state = stateStopped
		close(c.done)
	case stateRunning:
		c.state = stateStopping
		list := c.list
		c.mu.Unlock()
		var err error
		if leaveTimeout > 0 {
			c.drainResponses(min(leaveTimeout, responseDrainTimeout))
			err = list.Leave(leaveTimeout)
		}
		close(c.quit)
		return err
	}
	c.mu.Unlock()
	return nil
}

// responseDrainTimeout limits how long a leaving member waits for in-flight requests.
const responseDrainTimeout = 500 * time.Millisecond

// drainResponses waits until the responses to all inbound requests have been sent, or the timeout expires. It does so
// by acquiring every slot of the inflight semaphore.
func (c *Cluster) drainResponses(timeout time.Duration) {
	deadline := time.After(timeout)
	acquired := 0
	defer func() {
		for range acquired {
			<-c.inflight
		}
	}()
	for ; acquired < cap(c.inflight); acquired++ {
		select {
		case c.inflight <- struct{}{}:
		case <-deadline:
			return
		}
	}
}

// Leave broadcasts that this member is leaving, and waits for Run to finish. It returns an error if the broadcast timed
// out; peers then detect the departure by probing. Leave is idempotent.
func (c *Cluster) Leave(timeout time.Duration) error {
	err := c.stop(max(timeout, time.Millisecond))
	<-c.done
	if err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// Close stops the member without notifying peers, and waits for Run to finish. It is idempotent, and may be called
// before Run.
func (c *Cluster) Close() {
	_ = c.stop(0) // only a graceful leave can fail
	<-c.done
}

// Ready returns a channel that is closed after the first join attempt, successful or not.
func (c *Cluster) Ready() <-chan struct{} { return c.ready }

// Address returns the advertised address. It is the zero value until Run has started listening.
func (c *Cluster) Address() netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.address
}

// Members returns the live members, including the local one, sorted by name. The caller owns the slice, but must treat
// the members as read-only.
func (c *Cluster) Members() []*Member { return c.cache.listMembers() }

// Departures returns the members that left or failed in the last 24 hours and have not rejoined, sorted by name.
func (c *Cluster) Departures() []Departure { return c.cache.listDepartures() }

// Member returns the live member with the given name.
func (c *Cluster) Member(name string) (Member, bool) { return c.cache.getMember(name) }

// Subscribe returns a subscription to membership changes. Current members are reported as joined.
func (c *Cluster) Subscribe() *Subscription { return c.cache.subscribe() }

// SetForbiddenTargets advertises Metadata.ForbiddenTargets.
func (c *Cluster) SetForbiddenTargets(mask uint32) {
	c.updateMetadata(func(m *Metadata) { m.ForbiddenTargets = mask })
}

// SetEligible advertises whether this member is eligible to own keys. The initial value is false.
func (c *Cluster) SetEligible(eligible bool) {
	c.updateMetadata(func(m *Metadata) { m.Eligible = eligible })
}

// SetConfig advertises Metadata.ConfigHash, ConfigGeneration and ConfigRejected.
func (c *Cluster) SetConfig(hash [6]byte, generation uint32, rejected bool) {
	c.updateMetadata(func(m *Metadata) {
		m.ConfigHash = hash
		m.ConfigGeneration = generation
		m.ConfigRejected = rejected
	})
}

// updateMetadata applies mutate to the local metadata, and schedules a broadcast if that changed it.
func (c *Cluster) updateMetadata(mutate func(*Metadata)) {
	c.mu.Lock()
	before := c.meta
	mutate(&c.meta)
	changed := c.meta != before
	c.mu.Unlock()
	if changed {
		trySignal(c.dirty)
	}
}

func (c *Cluster) metadata() Metadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.meta
}

// trySignal sends on c unless a signal is already pending.
func trySignal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// sleep waits for d. It returns ctx.Err() if ctx is canceled first.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return nil
	}
}
