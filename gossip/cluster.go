package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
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

	mu      sync.Mutex // guards the fields below
	meta    Metadata
	list    *memberlist.Memberlist // nil unless running
	address netip.AddrPort         // advertised address
	state   state
	pending map[uint64]pendingRequest // outbound requests by ID
	lastID  uint64
	workers sync.WaitGroup // Add is allowed only while running
}

type state int

const (
	stateIdle     state = iota // Run has not been called
	stateRunning               // list is set
	stateStopping              // shutdown has started; list is still usable
	stateStopped               // list must not be used
)

// New applies defaults, validates cfg and loads the keys. Call Run to start the member.
func New(cfg Config) (*Cluster, error) {
	cfg.Logger = cmp.Or(cfg.Logger, zap.NewNop())
	cfg.AdvertiseAddress = cmp.Or(cfg.AdvertiseAddress, cfg.BindAddress)
	cfg.StartTime = cmp.Or(cfg.StartTime, time.Now())
	if cfg.Transport == nil {
		cfg.Transport = NewSocketTransport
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
		lastID:   rand.Uint64(), // avoids matching responses meant for a previous process on this node
		meta: Metadata{
			Role:    cfg.Role,
			Windows: runtime.GOOS == "windows",
			// Metadata.encode truncates the version. Truncate it here too, because runAnnouncer waits until the
			// decoded metadata equals c.meta.
			Version:     truncate(cfg.Version, maxVersionSize),
			Incarnation: uint64(cfg.StartTime.UnixNano()),
		},
	}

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
	list, err := c.start()
	if err != nil {
		return err
	}

	workerCtx, cancelWorkers := context.WithCancel(ctx)
	c.startWorker(func() { c.runJoinLoop(workerCtx) })
	c.startWorker(func() { c.runAnnouncer(workerCtx, list) })
	c.startWorker(func() { c.watchKeys(workerCtx) })

	// Stop the task runner after the workers, so that the log lines of the shutdown still get written.
	stopTasks := make(chan struct{})
	var taskRunner sync.WaitGroup
	taskRunner.Go(func() { c.runTasks(stopTasks) })

	select {
	case <-ctx.Done():
		if err := c.stop(LeaveTimeout); err != nil {
			c.log.Warn("leave broadcast did not complete; peers will detect the departure by probing", zap.Error(err))
		}
		<-c.quit // a concurrent Leave may have called stop first, and may still be broadcasting
	case <-c.quit:
	}

	cancelWorkers()
	c.mu.Lock()
	c.state = stateStopped
	c.list = nil
	c.mu.Unlock()
	err = list.Shutdown() // closes all streams, which unblocks the workers
	c.workers.Wait()
	close(stopTasks)
	taskRunner.Wait()
	close(c.done)

	if err != nil {
		return fmt.Errorf("stop gossip: %w", err)
	}
	return nil
}

// start moves the cluster from stateIdle to stateRunning. If memberlist fails to start, the cluster is stopped for good.
func (c *Cluster) start() (*memberlist.Memberlist, error) {
	c.mu.Lock()
	idle := c.state == stateIdle
	c.mu.Unlock()
	if !idle {
		return nil, fmt.Errorf("gossip cannot run twice: %w", ErrNotRunning)
	}

	// c.mu must not be held here, because memberlist calls NodeMeta, which takes it.
	list, address, err := c.createMemberlist()

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state != stateIdle {
		// The cluster was closed while the lock was released, so the new memberlist is not needed.
		if err == nil {
			err = list.Shutdown()
		}
		return nil, errors.Join(ErrNotRunning, err)
	}
	if err != nil {
		c.state = stateStopped
		close(c.done)
		return nil, err
	}

	c.list = list
	c.address = address
	c.state = stateRunning
	c.log.Info("gossip is running", zap.Stringer("address", c.address), zap.Bool("keyFile", c.config.KeyFile != ""))
	return list, nil
}

// startWorker runs f in a goroutine that Run waits for, or returns false if the cluster is not running. A cluster that
// is still leaving accepts workers, because they send the last responses.
func (c *Cluster) startWorker(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state != stateRunning && c.state != stateStopping {
		return false
	}
	c.workers.Go(f)
	return true
}

func (c *Cluster) getMemberlist() (*memberlist.Memberlist, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.list == nil {
		return nil, ErrNotRunning
	}
	return c.list, nil
}

// stop signals Run to return. Unless leaveTimeout is 0, it first waits briefly for pending responses, and broadcasts that
// this member is leaving. Only the first call has an effect, because memberlist panics on Leave after Shutdown.
func (c *Cluster) stop(leaveTimeout time.Duration) error {
	c.mu.Lock()
	previous, list := c.state, c.list
	switch previous {
	case stateRunning:
		c.state = stateStopping
	case stateIdle:
		c.state = stateStopped
		close(c.done)
	}
	c.mu.Unlock()
	if previous != stateRunning {
		return nil
	}
	defer close(c.quit)

	if leaveTimeout == 0 {
		return nil
	}
	c.drainResponses(deadline.Of(min(leaveTimeout, LeaveTimeout/2)))
	// Tests must not extend this timeout. It always expires if the last peer leaves during the broadcast.
	return list.Leave(leaveTimeout)
}

// drainResponses waits until all inbound requests have their response, by acquiring every slot of c.inflight.
func (c *Cluster) drainResponses(timeout time.Duration) {
	acquired := 0
	defer func() {
		for range acquired {
			<-c.inflight
		}
	}()

	expired := time.After(timeout)
	for acquired < cap(c.inflight) {
		select {
		case c.inflight <- struct{}{}:
			acquired++
		case <-expired:
			return
		}
	}
}

// Leave broadcasts that this member is leaving, and waits for Run to finish. It returns an error if the broadcast timed
// out; peers then detect the departure by probing. Leave is idempotent.
func (c *Cluster) Leave(timeout time.Duration) error {
	err := c.stop(max(timeout, time.Millisecond)) // 0 would skip the broadcast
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

// SetEligible advertises whether this member is eligible to own keys. The initial value is false.
func (c *Cluster) SetEligible(eligible bool) {
	c.updateMetadata(func(m *Metadata) { m.Eligible = eligible })
}

// SetConfig advertises the configuration that this member runs.
func (c *Cluster) SetConfig(state ConfigState) {
	c.updateMetadata(func(m *Metadata) { m.Config = state })
}

// SetKernelState advertises the results of this member's kernel tables. The initial value is KernelOK.
func (c *Cluster) SetKernelState(state KernelState) {
	c.updateMetadata(func(m *Metadata) { m.Kernel = state })
}

func (c *Cluster) updateMetadata(mutate func(*Metadata)) {
	c.mu.Lock()
	before := c.meta
	mutate(&c.meta)
	changed := c.meta != before
	c.mu.Unlock()
	if changed {
		sleep.Wake(c.dirty)
	}
}

// metadata includes changes that have not been broadcast yet.
func (c *Cluster) metadata() Metadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.meta
}

func truncate(s string, maxBytes int) string {
	return s[:min(len(s), maxBytes)]
}
