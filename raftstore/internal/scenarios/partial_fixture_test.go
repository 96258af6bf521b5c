package scenarios

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

const (
	heartbeat = 500 * time.Millisecond
	// proofAge is for how long Store.Quorum may overlook a fault, by its documentation, with eachRound.
	proofAge = 24 * heartbeat
	// eachRound is the ProbeInterval with which each round writes and dials.
	eachRound = 10 * heartbeat
)

// partialFault lets a server fail in part. A fault of a single link lies between the server and peer.
type partialFault struct {
	name   string
	cause  raftstore.QuorumCause
	inject func(f *fleet, server, peer string)
}

func (p partialFault) needsTLS() bool {
	return p.cause == raftstore.CauseClock || p.cause == raftstore.CauseCertificate
}

var partialFaults = []partialFault{
	{"hung disk", raftstore.CauseDisk, func(f *fleet, server, _ string) { f.hangDisk(server) }},
	{"full disk", raftstore.CauseDisk, failingDisk(syscall.ENOSPC)},
	{"read-only disk", raftstore.CauseDisk, failingDisk(syscall.EROFS)},
	{"failing disk", raftstore.CauseDisk, failingDisk(syscall.EIO)},
	{"no descriptors", raftstore.CauseDisk, func(f *fleet, server, _ string) { f.exhaustDescriptors(server) }},
	{"clock behind", raftstore.CauseClock, jumpingClock(-2 * time.Hour)},
	{"clock ahead", raftstore.CauseClock, jumpingClock(48 * time.Hour)},
	{"expired certificate", raftstore.CauseCertificate, func(f *fleet, server, _ string) {
		f.machines[server].certificate.Store(f.issue(f.authority, server, -time.Minute))
	}},
	{"certificate of a new CA", raftstore.CauseCertificate, func(f *fleet, server, _ string) {
		f.machines[server].certificate.Store(f.issue(f.newAuthority(), server, time.Hour))
	}},
	{"port drops all", raftstore.CauseUnreachable, failingPort(dropsAll)},
	{"port drops new", raftstore.CauseUnreachable, failingPort(dropsNew)},
	{"port refuses new", raftstore.CauseUnreachable, failingPort(refusesNew)},
	{"port drops large", raftstore.CauseUnreachable, failingPort(dropsLarge)},
	{"exit drops all", raftstore.CauseUnreachable, failingExit(dropsAll)},
	{"exit drops new", raftstore.CauseUnreachable, failingExit(dropsNew)},
	{"exit drops large", raftstore.CauseUnreachable, failingExit(dropsLarge)},
	{"link in drops all", raftstore.CauseUnreachable, func(f *fleet, s, peer string) { f.setLink(peer, s, dropsAll) }},
	{"link in drops new", raftstore.CauseUnreachable, func(f *fleet, s, peer string) { f.setLink(peer, s, dropsNew) }},
	{"link out drops all", raftstore.CauseUnreachable, func(f *fleet, s, peer string) { f.setLink(s, peer, dropsAll) }},
	{"link is cut one way", raftstore.CauseUnreachable, func(f *fleet, s, peer string) { f.Cut(s, peer) }},
}

func failingDisk(err error) func(*fleet, string, string) {
	return func(f *fleet, server, _ string) {
		f.Disk(server).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind.Changes() {
				return disk.Fault{Err: err}
			}
			return disk.Fault{}
		})
	}
}

func jumpingClock(by time.Duration) func(*fleet, string, string) {
	return func(f *fleet, server, _ string) { f.machines[server].clockOffset.Store(int64(by)) }
}

func failingPort(fault linkFault) func(*fleet, string, string) {
	return func(f *fleet, server, _ string) {
		for _, other := range f.namesExcept(server) {
			f.setLink(other, server, fault)
		}
	}
}

func failingExit(fault linkFault) func(*fleet, string, string) {
	return func(f *fleet, server, _ string) {
		for _, other := range f.namesExcept(server) {
			f.setLink(server, other, fault)
		}
	}
}

// fleet is a cluster whose servers can fail in part.
type fleet struct {
	*raftstoretest.Cluster
	t         *testing.T
	authority *certs.Authority // nil without TLS
	machines  map[string]*machine

	probeInterval time.Duration
}

// newFleet returns once all voters are healthy.
func newFleet(t *testing.T, voters int, seed int64, hasTLS bool) *fleet {
	return newFleetProbing(t, 0, voters, seed, hasTLS)
}

func newFleetProbing(t *testing.T, interval time.Duration, voters int, seed int64, hasTLS bool) *fleet {
	f := &fleet{t: t, probeInterval: interval, machines: map[string]*machine{}}
	if hasTLS {
		f.authority = f.newAuthority()
	}

	f.Cluster = raftstoretest.New(t, voters, raftstoretest.Seed(seed), raftstoretest.Configure(f.addMachine))
	t.Cleanup(func() {
		for _, m := range f.machines {
			m.releaseDisk()
		}
	})

	f.awaitAllHealthy()
	return f
}

func (f *fleet) addMachine(cfg *raftstore.Config) {
	m := &machine{Network: cfg.Network, releaseDisk: func() {}}
	f.machines[cfg.Name] = m
	cfg.Network, cfg.HeartbeatTimeout, cfg.ProbeInterval = m, heartbeat, f.probeInterval
	if os.Getenv("CLUSTERPARTS_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(f.t.Output(), nil))
	}
	if f.authority == nil {
		return
	}

	m.goodCertificate = f.issue(f.authority, cfg.Name, time.Hour)
	m.certificate.Store(m.goodCertificate)
	cfg.TLS = &tls.Config{
		RootCAs:            f.authority.Pool(),
		GetCertificate:     func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return m.certificate.Load(), nil },
		Time:               func() time.Time { return time.Now().Add(time.Duration(m.clockOffset.Load())) },
		CurvePreferences:   []tls.CurveID{tls.CurveP256},    // the cheapest
		ClientSessionCache: tls.NewLRUClientSessionCache(8), // which a probe must not use
	}
}

func (f *fleet) newAuthority() *certs.Authority {
	authority, err := certs.NewAuthority("ca", time.Hour)
	if err != nil {
		f.t.Fatal(err)
	}
	return authority
}

func (f *fleet) issue(authority *certs.Authority, name string, life time.Duration) *tls.Certificate {
	cert, key, err := authority.Issue(name, life)
	if err != nil {
		f.t.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		f.t.Fatal(err)
	}
	return &pair
}

func (f *fleet) namesExcept(names ...string) []string {
	return slices.DeleteFunc(f.Names(), func(name string) bool { return slices.Contains(names, name) })
}

// setLink affects the connections that from opens to the port of to.
func (f *fleet) setLink(from, to string, fault linkFault) {
	f.machines[from].links.Store(f.Addr(to), fault)
}

func (f *fleet) hangDisk(name string) {
	m, released := f.machines[name], make(chan struct{})
	m.releaseDisk()
	m.releaseDisk = sync.OnceFunc(func() { close(released) })
	f.Disk(name).Intercept(func(disk.Op) disk.Fault {
		<-released
		return disk.Fault{}
	})
}

// exhaustDescriptors leaves a server only the files and connections that it has open.
func (f *fleet) exhaustDescriptors(name string) {
	failingPort(dropsNew)(f, name, "")
	failingExit(refusesNew)(f, name, "")
	f.Disk(name).Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.Create || op.Kind == disk.Open {
			return disk.Fault{Err: syscall.EMFILE}
		}
		return disk.Fault{}
	})
}

// repair ends all faults, starts the servers that have stopped, and waits until all are healthy.
func (f *fleet) repair() {
	f.t.Helper()
	f.Heal()
	for name, m := range f.machines {
		m.links.Clear()
		m.clockOffset.Store(0)
		m.certificate.Store(m.goodCertificate)
		m.releaseDisk()
		f.Disk(name).Intercept(nil)
	}

	time.Sleep(heartbeat) // a server may be about to stop
	for _, name := range f.Names() {
		if s := f.Node(name); s == nil || s.Err() != nil {
			f.Stop(name)
			f.Restart(name)
		}
	}

	f.awaitAllHealthy()
}

func (f *fleet) awaitAllHealthy() {
	f.t.Helper()
	defer f.logQuorumsIfFailed()

	hasDoubts := func(s *raftstore.Store) bool { return s.Quorum().HealthyVoters() < len(f.machines) }
	f.Until("all voters are healthy", func() bool { return !slices.ContainsFunc(f.Stores(), hasDoubts) })
}

func (f *fleet) logQuorumsIfFailed() {
	if !f.t.Failed() {
		return
	}

	for _, s := range f.Stores() {
		f.t.Logf("%s, led by %q: %+v; its error: %v", s.Stats().Name, s.Stats().Leader, s.Quorum(), s.Err())
	}
}

// checkQuorum returns the unknown view if the server gets no answer.
func (f *fleet) checkQuorum(name string) raftstore.Quorum {
	ctx, cancel := context.WithTimeout(f.t.Context(), 10*heartbeat)
	defer cancel()

	q, _ := f.Node(name).CheckQuorum(ctx)
	return q
}

// write puts a value of several packets through the named servers at once. It returns nil when so many have succeeded.
func (f *fleet) write(names []string, needed int, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), limit)
	defer cancel()

	results := make(chan error, len(names))
	for _, name := range names {
		s := f.Node(name)
		go func() {
			_, err := s.Put(ctx, name, make([]byte, 2*packetBytes))
			if err != nil {
				err = fmt.Errorf("writing through %s, led by %q with %+v: %w", name, s.Stats().Leader, s.Quorum(), err)
			}
			results <- err
		}()
	}

	var errs []error
	for done := range len(names) {
		if err := <-results; err != nil {
			errs = append(errs, err)
		} else if done+1-len(errs) == needed {
			return nil
		}
	}

	return errors.Join(errs...)
}

// linkFault is what a firewall does to the connections from one machine to the port of another.
type linkFault int

const (
	dropsAll linkFault = iota + 1
	dropsNew
	refusesNew
	dropsLarge
)

const packetBytes = 1400

// machine is the surroundings of a server.
type machine struct {
	clusterparts.Network
	links           sync.Map // the linkFault for each address
	dials           atomic.Int64
	clockOffset     atomic.Int64
	certificate     atomic.Pointer[tls.Certificate]
	goodCertificate *tls.Certificate
	releaseDisk     func()
}

func (m *machine) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	m.dials.Add(1)
	switch fault, _ := m.links.Load(address); fault {
	case dropsAll, dropsNew:
		<-ctx.Done()
		return nil, ctx.Err()
	case refusesNew:
		return nil, syscall.ECONNREFUSED
	}

	c, err := m.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &filteredConn{Conn: c, machine: m, address: address}, nil
}

type filteredConn struct {
	net.Conn
	machine *machine
	address string
	hasGap  atomic.Bool // nothing arrives behind bytes that were dropped
}

func (c *filteredConn) Write(b []byte) (int, error) {
	fault, _ := c.machine.links.Load(c.address)
	if c.hasGap.Load() || fault == dropsAll || fault == dropsLarge && len(b) > packetBytes {
		c.hasGap.Store(true)
		return len(b), nil
	}

	return c.Conn.Write(b)
}
