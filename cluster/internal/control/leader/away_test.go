package leader

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// countedDials reaches nothing. Each dial succeeds after a delay, unless its context ends first.
type countedDials struct {
	clusterparts.Network
	delay time.Duration

	mu                     sync.Mutex
	bySecond               map[int64]int
	byAddr                 map[string]int
	inFlight, mostInFlight int
}

func (d *countedDials) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	d.mu.Lock()
	d.bySecond[time.Now().Unix()]++
	d.byAddr[addr]++
	d.inFlight++
	d.mostInFlight = max(d.mostInFlight, d.inFlight)
	d.mu.Unlock()

	defer func() { d.mu.Lock(); d.inFlight--; d.mu.Unlock() }()
	select {
	case <-time.After(d.delay):
		conn, _ := net.Pipe()
		return conn, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestProbesOfManyAbsentNodesAreBounded(t *testing.T) {
	scale.Gate(t)

	const nodes, podsPerNode = 20, 100
	for _, delay := range []time.Duration{0, 2900 * time.Millisecond} {
		// The timeout is 3 s, and a probe's wait for its turn must not count.
		t.Run(fmt.Sprint("answers after ", delay), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				check := func(err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}

				network := memnet.New(memnet.Config{})
				defer time.Sleep(time.Minute) // the timers of raft run out
				defer network.Close()

				host := network.Host("a")
				store, err := raftstore.Open(raftstore.Config{
					Name:            "a",
					Dir:             "data",
					FS:              disk.New(),
					BootstrapExpect: 1,
					Network:         host,
					Listen:          host.Addr().String() + ":7000",
				})

				check(err)
				defer store.Close()

				tables := state.NewTables(state.Config{Store: store})
				nodeRows := table.New[state.NodeInfo](store, schema.Nodes)
				podRows := table.New[workload.Pod](store, tables.Pods.Prefix())
				for n := range nodes {
					at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{127, 1, byte(n), byte(i)}) }
					_, err := store.Update(t.Context(), func(tx *raftstore.Tx) error {
						node := state.NodeInfo{
							Name:   fmt.Sprint("n", n),
							Status: state.NodeStatus{State: state.Away, Addr: netip.AddrPortFrom(at(255), 7000)},
						}
						err := nodeRows.PutTx(tx, node.Name, node)
						for i := range podsPerNode {
							p := workload.Pod{
								Namespace: node.Name,
								Name:      fmt.Sprint("p", i),
								Ports:     []clusterparts.PodPort{{Port: 80}},
							}
							p.Status = workload.PodStatus{Node: node.Name, Ready: true, Addrs: []netip.Addr{at(i)}}
							err = errors.Join(err, podRows.PutTx(tx, p.Key(), p))
						}

						return err
					})

					check(err)
				}

				v, err := view.Open(t.Context(), store, &tables)
				check(err)
				defer v.Close()

				dials := &countedDials{Network: host, delay: delay, bySecond: map[int64]int{}, byAddr: map[string]int{}}
				c := &awayController{
					&Config{Timings: timing.For(30 * time.Second), Network: dials, PodNetwork: dials},
					v,
					newProber(),
				}

				ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second+5*delay)
				defer cancel()

				_ = store.Lead(ctx, schema.Leader, nil, func(ctx context.Context, held *raftstore.Held) error {
					// The counts show whether it has led.
					return c.Run(ctx, &workload.Env{
						Config: workload.Config{Held: held},
						Tables: workload.NewTables(store, nil),
					})
				})

				busiest, fewest := 0, len(dials.byAddr)
				for _, count := range dials.bySecond {
					busiest = max(busiest, count)
				}

				for _, count := range dials.byAddr {
					fewest = min(fewest, count)
				}

				if busiest > 1000 || dials.mostInFlight > 1024 {
					t.Errorf("%d probes in a second, and %d at once", busiest, dials.mostInFlight)
				}
				if len(dials.byAddr) != nodes*(podsPerNode+1) || fewest < awayFailures {
					t.Errorf("%d addresses were probed, one of them %d times", len(dials.byAddr), fewest)
				}

				for _, row := range v.Pods.All() {
					if !row.Value.Status.Ready {
						t.Fatalf("%s answers, and is not ready", row.Key)
					}
				}
			})
		})
	}
}
