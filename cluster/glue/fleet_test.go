package glue_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

var lan = memnet.Link{Latency: 100 * time.Microsecond, Jitter: 20 * time.Microsecond}

// fleet runs replicas as the guides show it, with default timeouts and only the public API.
type fleet struct {
	t        *testing.T
	rng      *rand.Rand
	network  *memnet.Net
	replicas []*replica

	// These apply to each later start.
	hasGossip     bool
	config        raftstore.Config
	discoverAfter time.Duration
	program       func(context.Context, machine)
}

type replica struct {
	machine // zero while the replica is down
	name    string
	host    *memnet.Host
	disk    *disk.Disk
	rng     *rand.Rand // for crashes of the disk

	syncTime atomic.Int64
	lacksUDP atomic.Bool
	cancel   context.CancelFunc
	tasks    sync.WaitGroup

	// For the goroutines of other replicas.
	live       atomic.Pointer[raftstore.Store] // nil while the replica is down
	isStopping atomic.Bool                     // its last run has begun to stop in order
	returnedAt atomic.Pointer[time.Time]       // when it last started after such a stop
}

func (r *replica) String() string { return r.name }
func (r *replica) isDown() bool   { return r.store == nil }

func withFleet(t *testing.T, seed uint64, test func(*fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{
			t: t, rng: rand.New(rand.NewSource(int64(seed))), program: func(context.Context, machine) {},
			network: memnet.New(memnet.Config{Seed: seed, Link: lan}),
			config:  raftstore.Config{Logger: slog.New(slog.NewTextHandler(t.Output(), nil))},
		}

		defer f.network.Close()
		defer func() { f.crash(f.running()...) }()
		test(f)
	})
}

func (f *fleet) check(step string, err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatalf("%s: %v", step, err)
	}
}

func (f *fleet) running() []*replica {
	return slices.DeleteFunc(slices.Clone(f.replicas), (*replica).isDown)
}

func (f *fleet) named(name string) *replica {
	return f.replicas[slices.IndexFunc(f.replicas, func(r *replica) bool { return r.name == name })]
}

func namesOf(replicas []*replica) (names []string) {
	for _, r := range replicas {
		names = append(names, r.name)
	}
	return names
}

// provision returns machines with new names and empty disks.
func (f *fleet) provision(n int) (added []*replica) {
	for range n {
		name := fmt.Sprint("n", len(f.replicas))
		r := &replica{name: name, host: f.network.Host(name), disk: disk.New()}
		r.rng = rand.New(rand.NewSource(f.rng.Int63()))
		f.replicas, added = append(f.replicas, r), append(added, r)
	}
	return added
}

func (f *fleet) startAsFounders(founders ...*replica) {
	f.config.Founders = namesOf(founders)
	f.start(founders...)
	f.config.Founders = nil
}

func (f *fleet) start(replicas ...*replica) {
	seeds := append(f.running(), replicas...) // as a DNS name would list them
	for _, r := range replicas {
		f.check("starting "+r.name, f.open(r, seeds))
	}
}

func addrsOf(replicas []*replica, port string) (addrs []string) {
	for _, r := range replicas {
		addrs = append(addrs, r.host.Addr().String()+port)
	}
	return addrs
}

func (f *fleet) open(r *replica, seeds []*replica) (err error) {
	r.host.Restart()
	r.disk.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.WriteSync || op.Kind == disk.Sync {
			time.Sleep(time.Duration(r.syncTime.Load()))
		}
		return disk.Fault{}
	})

	var m machine
	cfg, ip := f.config, r.host.Addr().String()
	cfg.Name, cfg.Dir, cfg.FS, cfg.Network = r.name, "data", r.disk, r.host
	if f.hasGossip {
		m.members = must(membership.Open(membership.Config{
			Name: r.name, Cluster: "test", Listen: ip + ":7946", Seeds: addrsOf(seeds, ":7946"),
			Network:    &firewall{Network: r.host, dropsUDP: &r.lacksUDP},
			Insecure:   true,
			Attributes: membership.Attributes{Resources: map[string]int64{"cpu": 4}},
		}))
		cfg.Listen, cfg.Advertise = ":7000", glue.Advertise(m.members)
	} else {
		cfg.Listen, cfg.Join = ip+":7000", addrsOf(seeds, ":7000")
	}

	m.store, err = raftstore.Open(cfg)
	if err != nil {
		m.kill()
		return err
	}

	ctx, cancel := context.WithCancel(f.t.Context())
	program, delay := f.program, f.discoverAfter
	r.machine, r.cancel = m, cancel
	r.live.Store(m.store)
	if r.isStopping.Swap(false) {
		r.returnedAt.Store(new(time.Now()))
	}

	r.tasks.Go(func() { program(ctx, m) })
	if f.hasGossip {
		r.tasks.Go(func() {
			time.Sleep(delay)
			glue.Discover(ctx, m.store, m.members)
		})
	}
	return nil
}

// crash cuts the power of all the machines at once.
func (f *fleet) crash(replicas ...*replica) {
	for _, r := range replicas {
		r.live.Store(nil)
		r.host.Crash(memnet.Silent)
	}

	var crashes sync.WaitGroup
	for _, r := range replicas {
		crashes.Go(func() {
			r.disk = r.disk.Crash(r.rng)
			r.cancel()
			r.kill()
			r.tasks.Wait()
			r.machine = machine{}
		})
	}
	crashes.Wait()
}

func (f *fleet) loseDisks(replicas ...*replica) {
	f.crash(replicas...)
	for _, r := range replicas {
		r.disk = disk.New()
	}
}

type stopFunc func(context.Context, machine) error

func gracefully(ctx context.Context, m machine) error {
	err := m.store.GracefulStop(ctx)
	if m.members == nil {
		return err
	}
	return errors.Join(err, m.members.Shutdown(ctx))
}

func forGood(ctx context.Context, m machine) error {
	if m.members == nil {
		return m.store.Retire(ctx)
	}
	return glue.Retire(ctx, m.store, m.members)
}

func byLeaving(ctx context.Context, m machine) error {
	if m.members == nil {
		return forGood(ctx, m)
	}
	return errors.Join(m.members.Leave(ctx), m.store.Shutdown(ctx))
}

// stop begins all stops within 200 ms, and switches each machine off as soon as its call returns.
func (f *fleet) stop(how stopFunc, replicas ...*replica) {
	f.t.Helper()
	f.check(fmt.Sprint("stopping ", replicas), errors.Join(f.tryStop(how, replicas...)...))
}

func (f *fleet) tryStop(how stopFunc, replicas ...*replica) []error {
	errs := make([]error, len(replicas))

	var stops sync.WaitGroup
	for i, r := range replicas {
		delay := time.Duration(f.rng.Intn(2)*f.rng.Intn(200)) * time.Millisecond
		stops.Go(func() {
			time.Sleep(delay)
			r.isStopping.Store(true)
			errs[i] = how(within(f.t, stopDeadline), r.machine)
			f.crash(r)
		})
	}

	stops.Wait()
	return errs
}

// eventually repeats an attempt until it succeeds, for up to two minutes.
func (f *fleet) eventually(step string, attempt func(context.Context) error) {
	f.t.Helper()
	for began := time.Now(); ; time.Sleep(250 * time.Millisecond) {
		err := attempt(within(f.t, 7*time.Second))
		if err == nil || time.Since(began) > 2*time.Minute {
			f.check(step, err)
			return
		}
	}
}

func (f *fleet) checkReady(ctx context.Context) error {
	all := f.running()
	errs := make([]error, len(all))

	var probes sync.WaitGroup // on slow links, nine in a row would not fit the deadline
	for i, r := range all {
		probes.Go(func() {
			if err := r.store.CheckReady(ctx); err != nil {
				errs[i] = fmt.Errorf("%v: %w", r, err)
			}
		})
	}

	probes.Wait()
	return errors.Join(errs...)
}

// firewall can drop the packets that a machine sends.
type firewall struct {
	clusterparts.Network
	net.PacketConn
	dropsUDP *atomic.Bool
}

func (f *firewall) ListenPacket(ctx context.Context, network, addr string) (_ net.PacketConn, err error) {
	f.PacketConn, err = f.Network.ListenPacket(ctx, network, addr)
	return f, err
}

func (f *firewall) WriteTo(b []byte, to net.Addr) (int, error) {
	if f.dropsUDP.Load() {
		return len(b), nil
	}
	return f.PacketConn.WriteTo(b, to)
}
