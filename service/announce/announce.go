package announce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
)

var errClosed = fmt.Errorf("announce: %w", clusterparts.ErrClosed)

// Config configures an Announcer. The zero value works.
type Config struct {
	// Interfaces names the interfaces that answer, each for all addresses. An interface that does not exist yet is used
	// once it appears. By default an address is answered on the interface that is in its subnet; of several, on the one
	// that has the route.
	Interfaces []string

	// NetNS is the path of the network namespace to work in (/run/netns/x, /proc/self/fd/7). Default empty: the
	// namespace of the thread that calls Open.
	NetNS string

	// Notify is called when another machine claims an address that this machine answers for, at most once every 10
	// seconds for each address. Calls are sequential, and up to 64 of the latest conflicts are queued while a call
	// runs. Only Close waits for Notify, so Notify must not call or wait for Close. Notify may call Set. Default: none.
	Notify func(Conflict)

	// Logger gets conflicts, and addresses that no interface answers for. Default: no logging.
	Logger *slog.Logger
}

// Conflict is another machine's claim to an address that this machine answers for. Typical causes are a faulty
// election, a node that returns from a partition, or a manually configured address. The Announcer keeps answering and
// does not defend the address: the application decides which node stops. A claim to a standby address is no Conflict.
type Conflict struct {
	Addr      netip.Addr
	Interface string           // where the claim was received
	MAC       net.HardwareAddr // of the other machine
}

// Stats holds the state of an Announcer, and its counters since Open.
type Stats struct {
	Addrs      int    // addresses that are set
	Silent     int    // addresses that no interface can or may answer for at present
	Interfaces int    // interfaces that answer
	Answered   uint64 // ARP requests and neighbour solicitations answered
	Announced  uint64 // announcements, each of one address on one link
	Conflicts  uint64 // conflicting claims received
	Unsent     uint64 // packets that could not be sent
	Unjoined   int    // IPv6 multicast groups that could not be joined, whose addresses neighbours may not find
	Standby    int    // standby addresses that this machine answers for at present; not counted in Addrs
}

// Announcer answers for addresses on this machine's links. All methods are safe for concurrent use.
type Announcer struct {
	ctx          context.Context // cancelled by Close or a fatal error
	cancel       context.CancelCauseFunc
	done         chan struct{}
	setRequests  chan *setRequest
	received     chan message
	linksChanged chan struct{} // signals that interfaces have changed

	mu    sync.Mutex
	stats Stats

	closeErr error // valid once done is closed
}

type setRequest struct {
	addrs     []netip.Addr
	isStandby bool
	unusable  map[netip.Addr]string // why addresses are unusable; valid once done is closed
	done      chan struct{}
}

// transport is the Announcer's access to the network. Each method may be called from one goroutine at a time, and fails
// after close.
type transport interface {
	linkLayer
	receiveMessage(ipv6 bool) (message, error) // blocks until there is one
	waitLinkChange() error                     // blocks until interfaces may have changed
	close() error
}

// Open starts an Announcer without addresses. For an invalid Config the error joins a *clusterparts.FieldError for each
// problem. The error matches os.ErrPermission if the process may not open packet sockets (CAP_NET_RAW), and
// errors.ErrUnsupported on systems other than Linux.
func Open(cfg Config) (*Announcer, error) {
	if err := cfg.checkFields(); err != nil {
		return nil, err
	}
	src, err := openTransport(cfg.NetNS)
	if err != nil {
		return nil, fmt.Errorf("announce: opening: %w", err)
	}
	return startAnnouncer(cfg, src)
}

func (c *Config) checkFields() error {
	errs := validation.FieldErrors{Object: "announce.Config"}
	for i, name := range c.Interfaces {
		if name == "" || len(name) > 15 {
			errs.Add(fmt.Sprintf("Interfaces[%d]", i), "must be an interface's name, of 1 to 15 bytes")
		}
	}

	if c.NetNS != "" {
		if _, err := os.Stat(c.NetNS); err != nil {
			errs.Add("NetNS", "no network namespace: "+err.Error())
		}
	}

	return errs.Err()
}

func startAnnouncer(cfg Config, src transport) (*Announcer, error) {
	a := &Announcer{
		done:         make(chan struct{}),
		setRequests:  make(chan *setRequest),
		received:     make(chan message, 64),
		linksChanged: make(chan struct{}, 1),
	}

	a.ctx, a.cancel = context.WithCancelCause(context.Background())
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}

	notices := watch.NewNotifier(cfg.Notify, 64)
	s := &speaker{
		linkLayer: src, interfaces: slices.Clone(cfg.Interfaces), log: log, notify: notices.Send,
		groups: map[linkAddr]bool{}, lastConflict: map[netip.Addr]time.Time{},
	}
	if err := s.refreshLinks(time.Now()); err != nil {
		notices.Close()
		return nil, errors.Join(fmt.Errorf("announce: reading interfaces: %w", err), src.close())
	}

	var wg sync.WaitGroup
	wg.Go(func() { a.runSpeaker(s) })
	for _, ipv6 := range []bool{false, true} {
		wg.Go(func() { a.receiveLoop(src, ipv6) })
	}

	wg.Go(func() { a.watchLinks(src) })
	go func() { // Close waits for it
		<-a.ctx.Done()
		a.closeErr = src.close()
		wg.Wait()
		notices.Close()
		if err := context.Cause(a.ctx); !errors.Is(err, clusterparts.ErrClosed) {
			log.Error("announce: stopped by an error, no longer answering for any address", "error", err)
		}
		close(a.done)
	}()

	return a, nil
}

// linkRefreshDelay is the minimum time between two listings of the interfaces, which change often as pods come and go.
const linkRefreshDelay = 100 * time.Millisecond

// runSpeaker is the only goroutine that uses the speaker, so no packet is sent for an address after the Set that
// removed it returns.
func (a *Announcer) runSpeaker(s *speaker) {
	repeat, delay := time.NewTimer(0), time.NewTimer(0)
	defer repeat.Stop()
	defer delay.Stop()

	var probe <-chan time.Time  // nil while there is no standby address
	var changed <-chan struct{} // a.linksChanged, or nil during linkRefreshDelay
	failing := false
	for {
		a.publishStats(s.stats)
		if at := s.nextRepeat(); !at.IsZero() {
			repeat.Reset(time.Until(at))
		}

		if len(s.standby) == 0 {
			probe = nil
		} else if probe == nil {
			probe = time.After(0)
		}

		select {
		case <-a.ctx.Done():
			return
		case o := <-a.setRequests:
			if o.isStandby {
				s.setStandby(o.addrs, time.Now())
			} else {
				s.setAddrs(o.addrs, time.Now())
			}

			o.unusable = s.unusable
			a.publishStats(s.stats)
			close(o.done)
		case m := <-a.received:
			s.handleMessage(m, time.Now())
		case <-repeat.C:
			s.sendDueRepeats(time.Now())
		case <-probe:
			s.probeStandby(time.Now())
			probe = time.After(nextProbeDelay())
		case <-changed:
			err := s.refreshLinks(time.Now())
			if err != nil {
				if !failing && a.ctx.Err() == nil {
					s.log.Warn("announce: cannot list interfaces, retrying", "error", err)
				}
				a.signalLinkChange()
			}
			failing, changed = err != nil, nil
			delay.Reset(linkRefreshDelay)
		case <-delay.C:
			changed = a.linksChanged
		}
	}
}

func (a *Announcer) publishStats(s Stats) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stats = s
}

func (a *Announcer) signalLinkChange() { chans.Signal(a.linksChanged) }

func (a *Announcer) receiveLoop(src transport, ipv6 bool) {
	for {
		m, err := src.receiveMessage(ipv6)
		if err != nil {
			a.cancel(fmt.Errorf("announce: listening to neighbours: %w", err)) // no effect after Close
			return
		}

		select {
		case a.received <- m:
		case <-a.ctx.Done():
			return
		}
	}
}

func (a *Announcer) watchLinks(src transport) {
	for {
		if err := src.waitLinkChange(); err != nil {
			a.cancel(fmt.Errorf("announce: following interfaces: %w", err))
			return
		}
		a.signalLinkChange()
	}
}

// Set replaces the set of addresses that this machine answers for. Set returns once each new address has been announced
// on each of its links. Addresses that were already answered for are not announced again. Nothing more is sent for
// removed addresses, unless they are standby addresses; the node that takes them over announces them.
//
// An address that is not plain unicast is rejected with a *clusterparts.FieldError. All rejections are joined, and the
// other addresses are set. Set also reports an address that is assigned to an active Ethernet interface, or is the
// network or broadcast address of a local subnet. Such an address stays in the set, and is answered for as soon as that
// is no longer so.
func (a *Announcer) Set(ctx context.Context, addrs []netip.Addr) error {
	return a.request(ctx, "announce.Set", addrs, &setRequest{})
}

// SetStandby replaces the set of standby addresses. This machine answers for a standby address only while no other
// machine does. SetStandby is for the time in which the application cannot choose a node.
//
// The Announcer probes each standby address about once a second. After three probes without an answer, the Announcer
// announces the address and answers for it. The Announcer goes on probing, and stops answering as soon as another
// machine answers or announces. SetStandby does not wait for any of this.
//
// An address in both sets is treated as [Announcer.Set] describes. When Set then removes the address, the Announcer
// goes on answering for it without a gap, as a standby address. The errors are the errors of Set.
func (a *Announcer) SetStandby(ctx context.Context, addrs []netip.Addr) error {
	return a.request(ctx, "announce.SetStandby", addrs, &setRequest{isStandby: true})
}

// request gives the valid addresses to the speaker, and waits for the speaker.
func (a *Announcer) request(ctx context.Context, method string, addrs []netip.Addr, o *setRequest) error {
	errs := validation.FieldErrors{Object: method}
	reject := func(i int, reason string) { errs.Addf(fmt.Sprintf("addrs[%d]", i), "%s %s", addrs[i], reason) }
	o.done = make(chan struct{})
	for i, addr := range addrs {
		if !addr.IsGlobalUnicast() || addr.Is4In6() || addr.Zone() != "" {
			reject(i, "must be a plain unicast address, neither loopback nor link-local")
			continue
		}
		o.addrs = append(o.addrs, addr)
	}

	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}

	select {
	case a.setRequests <- o:
		<-o.done // the speaker never blocks
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-a.ctx.Done():
		return context.Cause(a.ctx)
	}

	for i, addr := range addrs {
		if why := o.unusable[addr]; why != "" {
			reject(i, why)
		}
	}

	return errs.Err()
}

// Stats returns a copy of the counters. The call is cheap.
func (a *Announcer) Stats() Stats {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stats
}

// Done is closed when the Announcer has stopped, after Close or a fatal error.
func (a *Announcer) Done() <-chan struct{} { return a.done }

// Err returns nil until Done is closed, and then the fatal error or an error that matches clusterparts.ErrClosed.
func (a *Announcer) Err() error {
	select {
	case <-a.done:
		return context.Cause(a.ctx)
	default:
		return nil
	}
}

// Close stops the Announcer at once. No packet is sent after Close returns. Close may be called more than once.
func (a *Announcer) Close() error {
	a.cancel(errClosed)
	<-a.done
	return a.closeErr
}
