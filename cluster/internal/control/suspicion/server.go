package suspicion

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Request is the name under which a server serves [Server.Accept]. A server of v0.5.0 rejects it.
const Request = "suspects"

const maxReportBytes = MaxSuspects * 128

// ServerConfig is what the detector of a server needs. Its functions must not block.
type ServerConfig struct {
	Node    string
	Port    uint16 // this server's, which a firewall is likely to admit on workers too
	Network clusterparts.Network
	Timings timing.Timings
	Peers   *peer.Endpoint
	Members *membership.Members // nil without gossip
	Caches  func() *view.View   // not nil from Run on

	// DoubtWorker reports whether this server's connection to a worker is silent or has ended. Call Check when a doubt
	// may have begun.
	DoubtWorker func(worker string) Doubt
	// Publish is as in [Config].
	Publish func(suspects []string)
	// CountNodes gets the number of nodes whenever it may have changed.
	CountNodes func(int)
}

// Server doubts the servers that gossip does not find alive, the workers that it misses, and the nodes that are Away.
// Only a worker's own server notices its silence, so it reports such workers to the other servers. It is safe for
// concurrent use.
type Server struct {
	*Detector
	cfg     ServerConfig
	changed chan struct{} // the suspects

	mu      sync.Mutex
	servers map[string]netip.AddrPort // the others that have a lease

	// A sender begins a report only after its earlier ones were accepted or canceled, so Accept sees them in order.
	// Their contents may still arrive in any order.
	accepted atomic.Uint64
	inForce  map[string]uint64 // by sender, the number of its latest report; guarded by mu
}

// NewServer returns a detector that does nothing until Run and Follow are called.
func NewServer(cfg ServerConfig) *Server {
	s := &Server{
		cfg:     cfg,
		changed: make(chan struct{}, 1),
		servers: map[string]netip.AddrPort{},
		inForce: map[string]uint64{},
	}
	s.Detector = NewDetector(Config{
		Network: cfg.Network,
		Timeout: cfg.Timings.Probe,
		Slack:   func() time.Duration { return cfg.Timings.Slack(cfg.Caches().Nodes.Len()) },
		Doubt:   s.doubtNode,
		Publish: func(suspects []string) {
			cfg.Publish(suspects)
			chans.Signal(s.changed)
		},
	})
	return s
}

func (s *Server) doubtNode(node string) (addr string, _ Doubt) {
	v := s.cfg.Caches()
	row, exists := v.Nodes.Get(node)
	status := &row.Value.Status
	if !exists || node == s.cfg.Node || !status.Addr.Addr().IsValid() {
		return "", NoDoubt
	}

	// A node that is gone for good must cost nothing. One that is Down stays in doubt, since other nodes may not have
	// heard yet that its pods are not ready.
	isGone := !status.State.HasLease() && status.State != state.Down
	isReady := func(pod table.Row[*workload.Pod]) bool { return pod.Value.Status.Ready }
	if isGone && !slices.ContainsFunc(v.Pods.By(workload.ByNode, node), isReady) {
		return "", NoDoubt
	}

	addr = status.Addr.String()
	if status.Worker {
		addr = netip.AddrPortFrom(status.Addr.Addr(), s.cfg.Port).String()
	}

	switch {
	case status.State == state.Away:
		return addr, MayBeGone
	case status.Worker:
		return addr, s.cfg.DoubtWorker(node)
	case s.gossipDoubts(node): // it does not tell slow from stopped, and only the few servers probe for it
		return addr, MayBeGone
	}
	return "", NoDoubt
}

func (s *Server) gossipDoubts(node string) bool {
	if s.cfg.Members == nil {
		return false
	}
	member, isKnown := s.cfg.Members.Member(node)
	return isKnown && member.State != membership.Alive
}

// Follow looks for doubts in the nodes' rows and in gossip, and reports to the other servers, until ctx ends.
func (s *Server) Follow(ctx context.Context, v *view.View) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.followNodes(ctx, v) })
	g.Go(func() error { return s.reportWorkers(ctx, v) })
	if s.cfg.Members != nil {
		g.Go(func() error { return s.followGossip(ctx) })
	}
	return g.Wait()
}

func (s *Server) followNodes(ctx context.Context, v *view.View) error {
	for ev, err := range v.Nodes.Watch(ctx) {
		if err != nil {
			return err
		}

		s.cfg.CountNodes(v.Nodes.Len())
		if ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete {
			s.noteServer(ev.Key, &ev.Value.Status)
			s.Check(ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (s *Server) noteServer(node string, status *state.NodeStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if status.State.HasLease() && !status.Worker && node != s.cfg.Node {
		s.servers[node] = status.Addr
	} else {
		delete(s.servers, node)
	}
}

// followGossip ends without an error, since gossip stops before its node does.
func (s *Server) followGossip(ctx context.Context) error {
	for ev, err := range s.cfg.Members.Watch(ctx) {
		if err == nil && ev.Op == clusterparts.Put && ev.Value.State != membership.Alive {
			s.Check(ev.Key)
		}
	}
	return nil
}

// refreshInterval is how often a report is repeated. A report expires unless it is, so one that is lost needs no
// other remedy, and neither does the death of its sender.
func (s *Server) refreshInterval() time.Duration { return 4 * s.cfg.Timings.Probe }

func (s *Server) reportWorkers(ctx context.Context, v *view.View) error {
	var workers []string
	for isFirst := true; ctx.Err() == nil; isFirst = false {
		workers = s.reportUntilChanged(ctx, v, workers, !isFirst)
	}
	return nil
}

// reportUntilChanged repeats one report, and returns the next. It first ends the sends that are under way: a dial that
// hangs in a partition would deliver the old report after the new one.
func (s *Server) reportUntilChanged(ctx context.Context, v *view.View, workers []string, isDue bool) (next []string) {
	var sends sync.WaitGroup
	defer sends.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var refresh <-chan time.Time
	for {
		if isDue {
			for server, addr := range s.otherServers() {
				sends.Go(func() { s.sendReport(ctx, server, addr, workers) })
			}
			if len(workers) > 0 {
				refresh = time.After(s.refreshInterval())
			}
		}

		select {
		case <-s.changed:
			isDue = false
		case <-refresh:
			isDue = true
		case <-ctx.Done():
			return nil
		}

		if next := s.silentWorkers(v); !slices.Equal(next, workers) {
			return next
		}
	}
}

func (s *Server) silentWorkers(v *view.View) []string {
	workers := slices.DeleteFunc(s.Silent(), func(node string) bool {
		row, _ := v.Nodes.Get(node)
		return !row.Value.Status.Worker
	})
	return workers[:min(len(workers), MaxSuspects)]
}

func (s *Server) otherServers() map[string]netip.AddrPort {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.servers)
}

// sendReport ignores errors: a report is only a hint, and is repeated.
func (s *Server) sendReport(ctx context.Context, server string, addr netip.AddrPort, workers []string) {
	ctx, cancel := context.WithTimeout(ctx, 2*s.refreshInterval())
	defer cancel()

	c, err := s.cfg.Peers.Dial(ctx, server, addr, Request, 3*s.refreshInterval())
	if err != nil {
		return
	}
	defer c.Close()

	_ = c.SendLine(workers)
}

// Accept is a peer.Handler. Its argument is the lifetime of the report, which follows because it may exceed a line.
func (s *Server) Accept(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var lifetime time.Duration
	if err := json.Unmarshal(args, &lifetime); err != nil {
		return nil, err
	}
	lifetime = max(lifetime, s.cfg.Timings.Probe)
	number := s.accepted.Add(1)

	return func(_ context.Context, c *peer.Conn) error {
		_ = c.SetDeadline(time.Now().Add(lifetime))

		var workers []string
		if err := json.NewDecoder(io.LimitReader(c, maxReportBytes)).Decode(&workers); err != nil {
			return err
		}

		s.reportUnlessOvertaken(from, number, workers, lifetime)
		return nil
	}, nil
}

func (s *Server) reportUnlessOvertaken(from string, number uint64, workers []string, lifetime time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if number > s.inForce[from] {
		s.inForce[from] = number
		s.Report(from, workers, lifetime)
	}
}
