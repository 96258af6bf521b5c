package memnet_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// streams is a raft.StreamLayer on a host.
type streams struct {
	net.Listener
	host *memnet.Host
}

func (s streams) Dial(a raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return s.host.DialContext(ctx, "tcp", string(a))
}

// entries is a state machine that records the applied entries.
type entries struct {
	mu  sync.Mutex
	got []string
}

func (e *entries) Apply(l *raft.Log) any {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.got = append(e.got, string(l.Data))
	return nil
}
func (e *entries) all() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clone(e.got)
}
func (e *entries) Snapshot() (raft.FSMSnapshot, error) { return nil, fmt.Errorf("no snapshots here") }
func (e *entries) Restore(r io.ReadCloser) error       { return r.Close() }

type raftNode struct {
	name string
	*raft.Raft
	transport *raft.NetworkTransport
	fsm       *entries
}

func startRaft(t *testing.T, n *memnet.Net, names ...string) []*raftNode {
	t.Helper()
	var nodes []*raftNode
	var conf raft.Configuration
	for _, name := range names {
		h := n.Host(name)
		l, err := h.Listen(context.Background(), "tcp", ":7000")
		if err != nil {
			t.Fatal(err)
		}

		conf.Servers = append(conf.Servers, raft.Server{
			ID:      raft.ServerID(name),
			Address: raft.ServerAddress(l.Addr().String()),
		})
		nodes = append(nodes, &raftNode{
			name: name,
			fsm:  &entries{},
			transport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
				Logger: hclog.NewNullLogger(), Stream: streams{l, h}, MaxPool: 3, Timeout: time.Second,
			}),
		})
	}

	for _, x := range nodes {
		c := raft.DefaultConfig()
		c.LocalID, c.Logger = raft.ServerID(x.name), hclog.NewNullLogger()
		store := raft.NewInmemStore()

		snaps := raft.NewInmemSnapshotStore()
		if err := raft.BootstrapCluster(c, store, store, snaps, x.transport, conf); err != nil {
			t.Fatal(err)
		}

		r, err := raft.NewRaft(c, x.fsm, store, store, snaps, x.transport)
		if err != nil {
			t.Fatal(err)
		}

		x.Raft = r
	}

	return nodes
}

func (x *raftNode) stop(t *testing.T) {
	x.transport.Close()
	if err := x.Shutdown().Error(); err != nil {
		t.Error(err)
	}
	x.transport.CloseStreams()
}

// eventually waits in virtual time until f returns true.
func eventually(t *testing.T, what string, within time.Duration, f func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(within); !f(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("after %v: not %s", within, what)
		}
	}
}

// leader returns the leader among nodes, or nil.
func leader(nodes ...*raftNode) *raftNode {
	for _, x := range nodes {
		if x.State() == raft.Leader && x.VerifyLeader().Error() == nil {
			return x
		}
	}
	return nil
}

func TestRaftRunsOnIt(t *testing.T) {
	for name, link := range map[string]memnet.Link{
		"perfect": {},
		"lan":     {Latency: 500 * time.Microsecond, Jitter: time.Millisecond},
		"lossy":   {Latency: 2 * time.Millisecond, Jitter: 5 * time.Millisecond, Loss: 0.02},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leak.Check(t)
				n := memnet.New(memnet.Config{Seed: 1, Link: link})
				nodes := startRaft(t, n, "n1", "n2", "n3")
				var first, second *raftNode
				eventually(t, "a leader", time.Minute, func() bool { first = leader(nodes...); return first != nil })
				put := func(x *raftNode, v string) error { return x.Apply([]byte(v), 5*time.Second).Error() }
				if err := put(first, "one"); err != nil {
					t.Fatal(err)
				}

				rest := slices.DeleteFunc(slices.Clone(nodes), func(x *raftNode) bool { return x == first })
				n.Partition([]string{first.name})
				eventually(t, "the old leader has stepped down", time.Minute, func() bool {
					return first.State() != raft.Leader
				})

				eventually(t, "a leader among the others", time.Minute, func() bool {
					second = leader(rest...)
					return second != nil
				})

				if err := put(second, "two"); err != nil {
					t.Fatal(err)
				}
				if got := first.fsm.all(); slices.Contains(got, "two") {
					t.Errorf("what crossed the partition: %q", got)
				}

				n.Heal()
				want := []string{"one", "two"}
				eventually(t, "the same entries everywhere", time.Minute, func() bool {
					return !slices.ContainsFunc(nodes, func(x *raftNode) bool {
						return !slices.Equal(x.fsm.all(), want)
					})
				})

				// The leader loses power.
				eventually(t, "a leader again", time.Minute, func() bool {
					first = leader(nodes...)
					return first != nil
				})

				n.Host(first.name).Crash(memnet.Silent)
				rest = slices.DeleteFunc(slices.Clone(nodes), func(x *raftNode) bool { return x == first })
				eventually(t, "a leader after the crash", time.Minute, func() bool {
					second = leader(rest...)
					return second != nil
				})

				if err := put(second, "three"); err != nil {
					t.Fatal(err)
				}

				for _, x := range nodes {
					x.stop(t)
				}

				if err := n.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
