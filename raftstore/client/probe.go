package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// server is a session with what its probe has found.
type server struct {
	*rpc.Session
	status    rpc.ServerStatus
	roundTrip time.Duration
}

func (s *server) close() {
	if s != nil {
		s.Close()
	}
}

// isMuchFartherThan ignores differences that are noise, or too small to be worth a move.
func (s *server) isMuchFartherThan(roundTrip time.Duration) bool {
	return roundTrip+roundTrip/2+time.Millisecond < s.roundTrip
}

// preference compares a server with the best so far, which may be nil, and says whether the search can end with it.
type preference func(s, best *server) (isBetter, isEnough bool)

// firstReady takes a server that is not ready only if none is: it can still serve local reads and watches.
func firstReady(s, best *server) (isBetter, isEnough bool) {
	return best == nil || s.status.IsReady, s.status.IsReady
}

func nearestReady(s, best *server) (isBetter, isEnough bool) {
	return s.status.IsReady && (best == nil || s.roundTrip < best.roundTrip), false
}

func onlyLeader(s, _ *server) (isBetter, isEnough bool) {
	isLeader := s.status.IsReady && s.status.Leader == s.Server
	return isLeader, isLeader
}

// maxProbes bounds the connections of one search. In a cluster with many learners, each search tries others.
const maxProbes = 16

func (p *serverPicker) knownAddresses() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.Concat(p.cfg.Servers, p.learned)
	slices.Sort(all)
	return slices.Compact(all)
}

// findServer probes servers side by side, and returns the one that is preferred, or nil. It closes the others. Each
// probe goes on for at least wait, unless its server is ready.
func (p *serverPicker) findServer(ctx context.Context, prefer preference, wait time.Duration) (best *server) {
	addrs := p.knownAddresses()
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	addrs = addrs[:min(len(addrs), maxProbes)]
	probing, cancel := context.WithCancel(ctx)
	defer cancel()

	type probe struct {
		addr   string
		server *server
		err    error
	}

	probes := make(chan probe)
	for _, addr := range addrs {
		go func() { // joined below
			s, err := p.probeUntilReady(probing, addr, time.Now().Add(wait))
			probes <- probe{addr, s, err}
		}()
	}

	failures, isOver := map[string]error{}, false
	roundTrips := map[string]time.Duration{}
	for range addrs {
		got := <-probes
		roundTrips[got.addr] = got.server.roundTrip

		switch {
		case got.err != nil:
			failures[got.addr] = got.err
		case isOver:
			got.server.Close()
		default:
			isBetter, isEnough := prefer(got.server, best)
			if isBetter {
				best, got.server = got.server, best
			}
			got.server.close()
			isOver = isEnough
			if isOver {
				cancel()
			}
		}
	}

	if best != nil {
		failures = nil
	}

	p.mu.Lock()
	p.failures, p.roundTrips = failures, roundTrips
	p.mu.Unlock()

	return best
}

// probeUntilReady is probeServer, but goes on until a time unless the server is ready.
func (p *serverPicker) probeUntilReady(ctx context.Context, addr string, until time.Time) (*server, error) {
	redials := retry.Backoff{First: p.cfg.Timeout / 2, Max: 3 * p.cfg.Timeout / 2}
	for {
		s, err := p.probeServer(ctx, addr)
		if err == nil {
			err = p.awaitReady(ctx, s, until)
		}

		left := time.Until(until)
		if err == nil || left <= 0 || !retry.Sleep(ctx, min(retry.Jitter(redials.Next()), left)) {
			return s, err
		}
	}
}

// awaitReady keeps asking on one connection, which costs the server far less than a handshake. The server responds as
// soon as it is ready. After an error the session is closed.
func (p *serverPicker) awaitReady(ctx context.Context, s *server, until time.Time) (err error) {
	for !s.status.IsReady && time.Now().Before(until) {
		asked := time.Now()
		wait := min(p.cfg.Timeout, until.Sub(asked))
		limited, cancel := context.WithTimeout(ctx, wait+p.cfg.Timeout)
		s.status, err = s.AskStatus(limited, wait)
		cancel()

		if err == nil {
			err = p.adoptStatus(s.status)
		}
		if err != nil {
			s.Close()
			return err
		}

		if !s.status.IsReady { // a server that is stopping does not wait
			retry.Sleep(ctx, wait-time.Since(asked))
		}
	}

	return nil
}

// probeServer limits the dial and the requests separately, since each takes three round trips. After an error, the
// server has only its round trip, which is Config.Timeout if it has not responded.
func (p *serverPicker) probeServer(ctx context.Context, addr string) (_ *server, err error) {
	began := time.Now()
	dialing, cancel := context.WithTimeout(ctx, p.cfg.Timeout)
	defer cancel()

	s := &server{roundTrip: p.cfg.Timeout}
	s.Session, err = p.dialer.Dial(dialing, addr)
	if err != nil {
		return s, err
	}

	// A follower adds two round trips for its read index. The dial has shown how slow the link is.
	ctx, cancel = context.WithTimeout(ctx, p.cfg.Timeout+2*time.Since(began))
	defer cancel()

	for i := 0; i < 2 && err == nil; i++ {
		sent := time.Now()
		s.status, err = s.AskStatus(ctx, 0)
		if err == nil {
			s.roundTrip = min(s.roundTrip, time.Since(sent))
		}
	}

	if err == nil {
		s.status, err = s.AskStatus(ctx, p.cfg.Timeout/2)
	}
	if err == nil {
		err = p.adoptStatus(s.status)
	}

	if err != nil {
		s.Close()
	}

	return s, err
}

// adoptStatus learns the members from a server that is ready. It refuses one of another cluster, whose revisions mean
// something else.
func (p *serverPicker) adoptStatus(status rpc.ServerStatus) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.cluster.IsZero() {
		p.cluster = status.Cluster
	}

	if status.Cluster != p.cluster {
		if status.Cluster.IsZero() {
			return errors.New("it has not joined a cluster yet")
		}
		return fmt.Errorf("%w: its ID is %s, and this client began with %s",
			raftstore.ErrCluster, status.Cluster, p.cluster)
	}

	if !p.cfg.OnlyServers && (status.IsReady || p.learned == nil) {
		p.learned = status.Addrs
	}

	return nil
}

// DialLeader implements rpc.SessionSource.
func (p *serverPicker) DialLeader(ctx context.Context) (*rpc.Session, error) {
	if _, err := p.Current(ctx); err != nil { // it has learned the members then
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()

	backoff := retry.Backoff{First: p.cfg.Timeout / 10, Max: 2 * p.cfg.Timeout}
	for pause := time.Duration(0); retry.Sleep(ctx, pause); pause = retry.Jitter(backoff.Next()) {
		if s := p.findServer(ctx, onlyLeader, 0); s != nil {
			return s.Session, nil
		}
	}

	if p.ctx.Err() != nil {
		return nil, errClosed
	}

	return nil, fmt.Errorf("%w: %w", raftstore.ErrNoLeader, ctx.Err())
}

// explainFailures adds to an error why each server has failed.
func (p *serverPicker) explainFailures(err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	var reasons []string
	for _, addr := range slices.Sorted(maps.Keys(p.failures)) {
		failure := p.failures[addr]
		reasons = append(reasons, addr+": "+failure.Error())
		if isRefusal(failure) {
			err = fmt.Errorf("%w%.0w", err, failure) // only for errors.Is
		}
	}

	if len(reasons) == 0 {
		return err
	}

	return fmt.Errorf("%w; %s", err, strings.Join(reasons, "; "))
}

// isRefusal reports whether a failure lasts until somebody changes a setting.
func isRefusal(err error) bool {
	return errors.Is(err, raftstore.ErrCertificate) || errors.Is(err, raftstore.ErrCluster) ||
		errors.Is(err, raftstore.ErrDenied) || errors.Is(err, raftstore.ErrVersion)
}

var errRefused = errors.New("client: all servers refuse")

// commonRefusal returns an error if no server has failed for a reason that may pass.
func (p *serverPicker) commonRefusal() error {
	p.mu.Lock()
	failures := slices.Collect(maps.Values(p.failures))
	p.mu.Unlock()
	if len(failures) == 0 || slices.ContainsFunc(failures, func(err error) bool { return !isRefusal(err) }) {
		return nil
	}
	return p.explainFailures(errRefused)
}

var errReplaced = errors.New("client: the servers belong to another cluster, as after a restore")

// replacedCluster returns an error if Config.Servers have all answered with another cluster, after a search that found
// no server. Learned addresses need not answer, since a restored cluster may have none of them.
func (p *serverPicker) replacedCluster() error {
	p.mu.Lock()
	asked, foreign := 0, 0
	for _, addr := range p.cfg.Servers {
		if failure := p.failures[addr]; failure != nil {
			asked++
			if errors.Is(failure, raftstore.ErrCluster) {
				foreign++
			}
		}
	}
	p.mu.Unlock()

	if asked == 0 || foreign < asked {
		return nil
	}

	return p.explainFailures(errReplaced)
}
