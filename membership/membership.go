package membership

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/membership/internal/discovery"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Members is one member of a cluster, and its view of the others. All methods are safe for concurrent use.
type Members struct {
	cfg       *settings
	started   time.Time
	node      atomic.Pointer[swimNode] // the current boot; replaced under mu
	wake      chan struct{}            // wakes the event loop; capacity 1
	transport *transport
	logs      *asyncLog
	drops     *dropCounter
	unlockDir func()
	feed      watch.Feed[*Member] // shares its values with view.members
	count     struct {
		rejoins, joinFaults, repairs, fetches, fetchFaults atomic.Uint64
	}
	traffic       trafficCounters
	subscriptions subscriptionSet
	forgotten     subscriptionSet // of Forgotten; each message has a name as its data, and no topic

	handlersMu sync.Mutex
	handlers   map[string]*Handler // by topic

	ctx    context.Context // cancelled when Close begins
	cancel context.CancelFunc
	wg     sync.WaitGroup
	done   chan struct{} // closed when Close has ended

	goroutineLabel string // pprof label of the goroutines of all our memberlists

	// Used by Open, then by the join loop alone.
	detectedAddrs []netip.Addr // what we last put into Attributes.Addrs
	detectFailed  bool         // the latest ones could not be put there
	formerAddrs   []netip.Addr // advertised earlier, latest last
	saveFailed    bool         // the last write of the peers file failed

	leaveMu           sync.Mutex // held around memberlist.Leave, which panics after Shutdown
	memberlistStopped bool       // guarded by leaveMu

	mu              sync.Mutex
	closing         bool
	departing       intentKind
	view            *view
	attrs           Attributes
	attrsVersion    uint64 // counts changes of attrs
	pendingAttrs    []byte // encoded attrs that are not in ownRecord yet; see isMinorChange
	ownRecord       attributeRecord
	announcedAttrs  Attributes // ownRecord, decoded
	publishSeq      uint64
	gen             uint32
	incarnation     uint32 // counts announcements
	health          uint8  // as last sampled
	announcedHealth uint8
	needsAnnounce   bool // our meta has changed, or we are suspected
	announcedAt     time.Time
	claimedAt       time.Time
	joined          bool
	isAlone         bool
	seeds           seedLookup
	fetching        map[string]bool
	repairedAt      time.Time
	joinLoggedAt    time.Time
	joinErr         error     // see JoinError
	refusedAt       time.Time // when joinErr was last a refusal
	movedAt         time.Time // of the last change of address; zero once the view has been checked against the new node
	reach           reachability
	tethers         tethers
}

// Open starts a member. Open returns as soon as the member's sockets are open. Joining continues in the background for
// as long as it takes; WaitReady waits for the join.
//
// An invalid Config is rejected with one *clusterparts.FieldError per invalid field, joined. Other errors are
// ErrAddrInUse, ErrDirInUse, ErrDirVersion, and errors of the operating system.
func Open(c Config) (*Members, error) {
	cfg, err := c.resolveSettings()
	if err != nil {
		return nil, err
	}

	now := time.Now()
	boot := newBoot(now)
	wire := wireName(cfg.Name, boot)
	m := &Members{
		cfg: cfg, started: now, done: make(chan struct{}), wake: make(chan struct{}, 1), goroutineLabel: wire,
		feed: new(watch.Set[*Member]),
		view: newView(wire, cfg.ReapAfter), fetching: map[string]bool{}, reach: reachability{aloneAt: now},
	}

	m.view.quickRestart = 10 * cfg.ProbeInterval // about the time in which probes fail a member
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.tethers.ctx, m.tethers.releaseAll = context.WithCancel(m.ctx)
	m.tethers.exitResets = platform.ExitResetsConns
	m.unlockDir, err = discovery.LockDir(cfg.Dir)
	if err != nil {
		m.cancel()
		return nil, err
	}

	saved, err := discovery.ReadPeers(cfg.Dir, cfg.Cluster)
	if errors.Is(err, ErrDirVersion) {
		m.cancel()
		m.unlockDir()
		return nil, err
	}

	m.logs = startAsyncLog(cfg.Logger.With(slog.String("member", cfg.Name)))
	if err != nil {
		m.logs.logAttrs(slog.LevelWarn, "ignoring the peers file", slog.String("dir", cfg.Dir), slog.Any("error", err))
	}

	m.drops = &dropCounter{logs: m.logs}
	if err := m.startGossip(boot, saved); err != nil {
		m.cancel()
		m.logs.flushAndStop()
		m.unlockDir()
		return nil, err
	}

	m.applyInbox()
	if cfg.Admit != nil {
		m.wg.Go(m.runAdmissionLoop)
	}
	if len(cfg.Seeds) == 0 && cfg.SeedsFunc == nil && cfg.Dir == "" {
		m.markAlone()
	}

	m.wg.Go(m.followSecrets)
	m.wg.Go(m.runEventLoop)
	m.wg.Go(func() { m.runJoinLoop(saved) })
	return m, nil
}

// checkPlaintextAllowed returns an error unless this member may accept plain text. It goes by the sockets, since a
// custom Network may bind other addresses than it was asked for.
func (m *Members) checkPlaintextAllowed() error {
	for _, addr := range []string{m.transport.listener.Addr().String(), m.transport.udp.LocalAddr().String()} {
		if why := m.cfg.checkPlaintextAt(addr); why != "" {
			return configError("TLS", why)
		}
	}
	return nil
}

// startGossip starts both the transport and memberlist, or neither.
func (m *Members) startGossip(boot string, saved []netip.AddrPort) error {
	cfg := m.cfg
	t := &transport{
		network: cfg.Network, env: packet.Envelope{Label: cfg.Cluster, Keys: cfg.keys, Identity: cfg.TLS != nil},
		timing: cfg.timing, node: &m.node, stats: &m.traffic, drops: m.drops, serveRequest: m.serveRequest,
	}
	if t.network == nil {
		t.network = clusterparts.SystemNetwork{}
	}

	m.transport = t
	if err := t.startListening(cfg.Listen); err != nil {
		return err
	}

	if err := m.checkPlaintextAllowed(); err != nil && cfg.keys.AcceptsPlaintext() {
		t.stopTraffic()
		return err
	}

	advertise := m.firstAdvertiseAddr(saved)
	m.initOwnAttributes(advertise.Addr())

	node, err := m.startSwimNode(boot, advertise)
	if err != nil {
		t.stopTraffic()
		return err
	}

	m.node.Store(node)
	t.startReceiving()
	return nil
}

// Addr returns the address that the member listens on, for UDP and TCP. Self has the advertised address.
func (m *Members) Addr() netip.AddrPort { return m.transport.boundAddr() }

// Self returns this member as the others see it, or soon will. If the others cannot reach this member, Unreachable is
// set.
func (m *Members) Self() Member {
	m.mu.Lock()
	defer m.mu.Unlock()

	node := m.node.Load()
	if listed := m.view.members[m.cfg.Name]; listed != nil && listed.Boot == node.boot {
		return *listed
	}

	self := Member{ // another node has our name
		Name: m.cfg.Name, Boot: node.boot, Addr: node.advertise, State: Alive, Since: m.started,
		Revision: m.ownRecord.rev, Attributes: m.attrs, Unreachable: m.view.unreachable,
	}
	if b := m.view.boots[m.view.self]; b != nil {
		self.State = b.memberState()
	}

	return self
}

// Member returns the member called name. A name stands for its latest boot.
func (m *Members) Member(name string) (Member, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if x, ok := m.view.members[name]; ok {
		return *x, true
	}
	return Member{}, false
}

// All returns all members, including the members that are down, sorted by name.
func (m *Members) All() []Member {
	m.mu.Lock()
	all := make([]Member, 0, len(m.view.members))
	for _, x := range m.view.members {
		all = append(all, *x)
	}
	m.mu.Unlock()
	slices.SortFunc(all, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Watch yields a Put for each member, then Synced, then changes. Synced comes after the first push/pull with another
// member, or without a push/pull if there is no other member (Stats.Alone). A member that fails, stops or leaves is a
// Put with its new State; the Delete follows after Config.ReapAfter. The last pair has the context's error or an error
// that wraps clusterparts.ErrClosed.
func (m *Members) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[Member], error] {
	return func(yield func(clusterparts.Event[Member], error) bool) {
		for ev, err := range m.feed.Watch(ctx) {
			out := clusterparts.Event[Member]{Op: ev.Op, Key: ev.Key, Revision: ev.Revision}
			if ev.Value != nil {
				out.Value = *ev.Value
			}
			if !yield(out, err) {
				return
			}
		}
	}
}

// WaitReady waits until this member has joined (Watch sent Synced) and at least n members, including itself, are up. If
// ctx ends first, the error wraps both ctx's error and the error of [Members.JoinError].
func (m *Members) WaitReady(ctx context.Context, n int) error {
	up, synced := map[string]bool{}, false
	for ev, err := range m.Watch(ctx) {
		if err != nil {
			if why := m.JoinError(); why != nil {
				err = fmt.Errorf("%w: %w", err, why)
			}
			return fmt.Errorf("membership: waiting for %d members, %d up: %w", n, len(up), err)
		}

		switch ev.Op {
		case clusterparts.Put:
			delete(up, ev.Key)
			if ev.Value.State.Up() {
				up[ev.Key] = true
			}
		case clusterparts.Delete:
			delete(up, ev.Key)
		case clusterparts.Synced:
			synced = true
		}

		if synced && len(up) >= n {
			return nil
		}
	}

	return nil
}
