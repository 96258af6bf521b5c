// Package survey finds two faults that a node can see only by asking others: a clock that is off, and a twin of the
// cluster. Each server asks other servers for their time and for their cluster's ID. That needs no majority.
package survey

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Request is the name of the request that [Survey.Accept] answers.
const Request = "survey"

// Timeout limits one question. It is far below maxSkew, so a slow answer is not taken for a wrong clock.
const Timeout = 5 * time.Second

const (
	// calmIntervals is how many intervals lie between two rounds while nothing is amiss.
	calmIntervals = 6
	// sampleSize limits each of these: the known servers in a round, the suspects, the readings of workers.
	sampleSize = 8
	// decidingServers is how many servers can tell a wrong clock without the workers, which are trusted less.
	decidingServers = 3
)

// Interval returns how often the clock of a node with that Failover is judged.
func Interval(failover time.Duration) time.Duration { return max(failover/3, 10*time.Second) }

// Server is another server, of this cluster or of a twin.
type Server struct {
	Name string
	Addr netip.AddrPort
}

// Config is what a [Survey] needs of its server.
type Config struct {
	Peers      *peer.Endpoint
	Port       uint16 // that the server advertises
	Interval   time.Duration
	Conditions *conditions.Set

	// Now reads the wall clock.
	Now func() time.Time
	// Store returns the cluster's ID, which may be "", and how many connections of the store were refused so far.
	Store func() (cluster string, refusals uint64)
	// Servers returns each other server once, including those that are down.
	Servers func() []Server
	// AskTime reads the clock of a server whose certificate may be refused because of that clock. It may be nil.
	AskTime func(ctx context.Context, addr string) (time.Time, error)
}

type question struct {
	Cluster string `json:"cluster"`
	Port    uint16 `json:"port"`
}

type answer struct {
	Cluster string    `json:"cluster"`
	Time    time.Time `json:"time"`
}

// Survey reports a server's conditions ClockSkew and TwinCluster. It is safe for concurrent use.
type Survey struct {
	cfg Config

	mu       sync.Mutex
	servers  []reading // of the last round
	workers  map[string]reading
	suspects map[Server]bool // they have named another cluster, and are asked in the next round
}

// New returns a survey that asks nobody until Run is called.
func New(cfg Config) *Survey {
	return &Survey{cfg: cfg, workers: map[string]reading{}, suspects: map[Server]bool{}}
}

// Run keeps the conditions up to date until ctx ends.
func (s *Survey) Run(ctx context.Context) {
	var refusedBefore uint64
	for i := 0; retry.Sleep(ctx, s.cfg.Interval); i++ {
		cluster, refused := s.cfg.Store()
		if i%calmIntervals == 0 || refused > refusedBefore || s.hasDoubts() {
			answers := s.askServers(ctx, cluster)
			if ctx.Err() != nil {
				return
			}

			twins := s.noteAnswers(answers, cluster)
			s.cfg.Conditions.Report(conditions.TwinCluster, describeTwins(twins))
		}

		refusedBefore = refused
		s.cfg.Conditions.Report(conditions.ClockSkew, judgeClock(s.readOwnClock(), s.listWitnesses()))
	}
}

func (s *Survey) readOwnClock() reading { return newReading(s.cfg.Peers.Node, s.cfg.Now()) }

// hasDoubts is also true while too few servers have answered, as when others have only just joined.
func (s *Survey) hasDoubts() bool {
	own := s.readOwnClock()
	wanted := min(len(s.cfg.Servers()), decidingServers-1)

	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.suspects) > 0 || len(s.servers) < wanted || slices.ContainsFunc(s.servers, own.differsFrom)
}

// finding is the answer of one server. The zero value is that of a server that has not answered.
type finding struct {
	server  Server
	cluster string // "" if it is unknown
	clock   reading
}

// askServers asks the suspects, and a sample of the other servers.
func (s *Survey) askServers(ctx context.Context, cluster string) []finding {
	s.mu.Lock()
	asked := s.suspects
	s.suspects = map[Server]bool{}
	s.mu.Unlock()

	known := s.cfg.Servers()
	for _, i := range rand.Perm(len(known))[:min(len(known), sampleSize)] {
		asked[known[i]] = true
	}

	findings := make([]finding, len(asked))
	var asking sync.WaitGroup
	for i, server := range slices.Collect(maps.Keys(asked)) {
		asking.Go(func() { findings[i] = s.examine(ctx, server, cluster) })
	}
	asking.Wait()

	return slices.DeleteFunc(findings, func(f finding) bool { return f.clock.shown.IsZero() })
}

func (s *Survey) examine(ctx context.Context, server Server, cluster string) finding {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	got, err := s.ask(ctx, server, cluster)
	if err != nil && s.cfg.AskTime != nil {
		got.Time, err = s.cfg.AskTime(ctx, server.Addr.String())
	}
	if err != nil { // the store says who cannot be reached
		return finding{}
	}

	return finding{server: server, cluster: got.Cluster, clock: newReading(server.Name, got.Time)}
}

func (s *Survey) ask(ctx context.Context, server Server, cluster string) (got answer, _ error) {
	c, err := s.cfg.Peers.Dial(ctx, server.Name, server.Addr, Request, question{Cluster: cluster, Port: s.cfg.Port})
	if err != nil {
		return got, err
	}
	defer c.Close()

	err = c.ReceiveLine(&got)
	return got, err
}

// noteAnswers returns the names of the servers of twins.
func (s *Survey) noteAnswers(findings []finding, cluster string) (twins []string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.servers = nil
	for _, f := range findings {
		s.servers = append(s.servers, f.clock)
		if areTwins(cluster, f.cluster) {
			s.suspects[f.server] = true
			twins = append(twins, f.server.Name)
		}
	}

	return twins
}

func areTwins(cluster, other string) bool { return cluster != other && cluster != "" && other != "" }

func describeTwins(servers []string) string {
	if len(servers) == 0 {
		return ""
	}

	slices.Sort(servers)
	return fmt.Sprintf("a second cluster runs on %s, as after a restore or a recovery; only one of the two can stay",
		strings.Join(slices.Compact(servers), ", "))
}

// Accept is the peer.Handler for Request. A caller that names another cluster is not believed, but called back: only
// a server can accept connections. That is how a cluster finds a twin on a machine that it does not know.
func (s *Survey) Accept(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var q question
	if err := json.Unmarshal(args, &q); err != nil {
		return nil, err
	}

	return func(_ context.Context, c *peer.Conn) error {
		cluster, _ := s.cfg.Store()
		source, err := netip.ParseAddrPort(c.RemoteAddr().String())
		if err == nil && q.Port != 0 && areTwins(cluster, q.Cluster) {
			s.addSuspect(Server{Name: from, Addr: netip.AddrPortFrom(source.Addr().Unmap(), q.Port)})
		}

		return c.SendLine(answer{Cluster: cluster, Time: s.cfg.Now().UTC()})
	}, nil
}

func (s *Survey) addSuspect(server Server) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.suspects) < sampleSize {
		s.suspects[server] = true
	}
}

// JudgeWorker takes what a worker's clock shows now, and returns the reason for the worker's ClockSkew, or "".
func (s *Survey) JudgeWorker(name string, shown time.Time) string {
	clock := newReading(name, shown)

	s.mu.Lock()
	if _, isKnown := s.workers[name]; isKnown || len(s.workers) < sampleSize {
		s.workers[name] = clock
	}
	s.mu.Unlock()

	return judgeClock(clock, s.listWitnesses())
}

func (s *Survey) listWitnesses() []reading {
	witnesses := []reading{s.readOwnClock()}

	s.mu.Lock()
	defer s.mu.Unlock()

	maps.DeleteFunc(s.workers, func(_ string, r reading) bool { return time.Since(r.taken) > 3*s.cfg.Interval })

	witnesses = append(witnesses, s.servers...)
	if len(witnesses) < decidingServers {
		witnesses = slices.AppendSeq(witnesses, maps.Values(s.workers))
	}

	return witnesses
}
