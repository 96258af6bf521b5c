package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// serverPicker keeps one session open, with the nearest server that is ready.
type serverPicker struct {
	cfg        Config
	dialer     rpc.Dialer
	ctx        context.Context // ends with stopPicking
	cancel     context.CancelFunc
	goroutines sync.WaitGroup

	choice atomic.Pointer[choice]

	mu         sync.Mutex
	roundTrips map[string]time.Duration // by address, for each one that the last search has probed
	learned    []string                 // the members' addresses
	failures   map[string]error         // of the last round of probes, by address
	cluster    datadir.ClusterID        // of the first server that had one
	stats      Stats
}

// choice is what calls get, until replaced is closed.
type choice struct {
	session  *rpc.Session // nil while there is no server
	refusal  error        // why calls should not wait for one
	replaced chan struct{}
}

// surveyInterval is the time between two searches for a nearer server, before jitter.
const surveyInterval = 7 * time.Minute

var errClosed = fmt.Errorf("client: %w", clusterparts.ErrClosed)

func startServerPicker(cfg Config) *serverPicker {
	p := &serverPicker{cfg: cfg, dialer: rpc.Dialer{Network: cfg.Network, TLS: cfg.TLS, Cluster: cfg.Cluster}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.choice.Store(&choice{replaced: make(chan struct{})})
	p.goroutines.Go(p.keepConnected)
	return p
}

func (p *serverPicker) stopPicking() {
	p.cancel()
	p.goroutines.Wait()
}

// Current implements rpc.SessionSource.
func (p *serverPicker) Current(ctx context.Context) (*rpc.Session, error) {
	for {
		c := p.choice.Load()
		switch {
		case p.ctx.Err() != nil:
			return nil, errClosed
		case c.refusal != nil:
			return nil, c.refusal
		case c.session != nil && !isRetired(c.session):
			return c.session, ctx.Err()
		case ctx.Err() != nil:
			return nil, p.explainFailures(ctx.Err())
		}

		select {
		case <-c.replaced:
		case <-ctx.Done():
		case <-p.ctx.Done():
		}
	}
}

// TakeBase implements rpc.SessionSource.
func (p *serverPicker) TakeBase() *admission.Base {
	if s := p.choice.Load().session; s != nil {
		return s.TakeBase()
	}
	return nil
}

func isRetired(s *rpc.Session) bool {
	select {
	case <-s.Retired():
		return true
	default:
		return false
	}
}

func (p *serverPicker) currentStats() Stats {
	known := len(p.knownAddresses())
	p.mu.Lock()
	defer p.mu.Unlock()

	stats := p.stats
	if s := p.choice.Load().session; s == nil || isRetired(s) {
		stats = Stats{Moves: stats.Moves}
	}

	stats.Known = known
	if !p.cluster.IsZero() {
		stats.Cluster = p.cluster.String()
	}

	return stats
}

func (p *serverPicker) publishChoice(c *choice) {
	c.replaced = make(chan struct{})
	close(p.choice.Swap(c).replaced)
}

// keepConnected is the only goroutine that changes the choice.
func (p *serverPicker) keepConnected() {
	var current *server
	backoff := retry.Backoff{First: p.cfg.Timeout / 100, Max: p.cfg.Timeout / 2}
	for pause := time.Duration(0); retry.Sleep(p.ctx, pause); {
		next := p.findServer(p.ctx, firstReady, 0)
		if next == nil {
			if current == nil {
				p.publishChoice(&choice{refusal: p.commonRefusal()})
			} else {
				p.publishChoice(&choice{refusal: p.replacedCluster()})
			}
			pause = retry.Jitter(backoff.Next())
			continue
		}

		backoff.Reset()
		for ; next != nil; next = p.watchServer(current) {
			p.moveTo(next, current)
			current, pause = next, time.Millisecond
		}

		if p.ctx.Err() == nil {
			p.cfg.Logger.Warn("lost the server", "server", current.Server, "address", current.Addr)
		}
	}

	if current != nil {
		current.Close()
	}
}

// moveTo gives new calls to next. The writes that old has are finished in the background.
func (p *serverPicker) moveTo(next, old *server) {
	p.mu.Lock()
	p.stats = Stats{
		Server:    next.Server,
		Addr:      next.Addr,
		Ready:     next.status.IsReady,
		RoundTrip: next.roundTrip,
		Moves:     p.stats.Moves,
	}
	if old != nil {
		p.stats.Moves++
	}

	p.publishChoice(&choice{session: next.Session})
	p.mu.Unlock()
	p.cfg.Logger.Info("using a server", "server", next.Server, "address", next.Addr, "round_trip", next.roundTrip)
	if old != nil {
		p.goroutines.Go(func() { old.Drain(p.ctx, p.cfg.Timeout) })
	}
}

// watchServer returns a better server, or nil when this one's session is retired or the picker stops.
func (p *serverPicker) watchServer(current *server) *server {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()

	p.goroutines.Go(func() {
		select {
		case <-current.Retired():
			cancel()
		case <-ctx.Done():
		}
	})

	// In an outage the searches grow longer, and not the pauses, so a server is found as soon as it is ready.
	searches := retry.Backoff{First: p.cfg.Timeout, Max: 30 * p.cfg.Timeout}
	var nextSurvey time.Time

	for pause := time.Duration(0); retry.Sleep(ctx, pause); pause = p.cfg.Timeout / 4 {
		if !p.checkReady(ctx, current, p.cfg.Timeout/2) {
			other := p.findServer(ctx, firstReady, retry.Jitter(searches.Next()))
			// After an election all servers become ready at once, and moving would only interrupt calls.
			if other != nil && other.status.IsReady && !p.checkReady(ctx, current, p.cfg.Timeout/8) {
				return other
			}
			other.close()
			continue
		}

		searches.Reset()
		if time.Now().Before(nextSurvey) {
			continue
		}

		isKnownNearest := nextSurvey.IsZero() && p.hasFoundNoneNearer(current)
		nextSurvey = time.Now().Add(retry.Jitter(surveyInterval))
		if isKnownNearest || len(p.knownAddresses()) == 1 {
			continue
		}

		other := p.findServer(ctx, nearestReady, 0)
		if other != nil && other.status.IsReady && current.isMuchFartherThan(other.roundTrip) {
			return other
		}
		other.close()
	}

	return nil
}

// hasFoundNoneNearer reports whether the last search has probed all known servers, and has found none much nearer than
// current. A server that had yet to respond when the search ended is not nearer.
func (p *serverPicker) hasFoundNoneNearer(current *server) bool {
	addrs := p.knownAddresses()
	p.mu.Lock()
	defer p.mu.Unlock()

	return !slices.ContainsFunc(addrs, func(addr string) bool {
		roundTrip, isProbed := p.roundTrips[addr]
		return !isProbed || current.isMuchFartherThan(roundTrip)
	})
}

// checkReady gives a server wait to find its leader, and as long again to say so. Other replies that are still arriving
// give it more time, since on a slow link they hold its answer up.
func (p *serverPicker) checkReady(ctx context.Context, s *server, wait time.Duration) bool {
	for {
		frames := s.Frames()
		limited, cancel := context.WithTimeout(ctx, 2*wait)
		status, err := s.AskStatus(limited, wait)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil && s.Frames() > frames {
			continue
		}

		isReady := err == nil && p.adoptStatus(status) == nil && status.IsReady
		p.mu.Lock()
		p.stats.Ready = isReady
		p.mu.Unlock()

		return isReady
	}
}
