package machines_test

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/machines"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	timeout   = time.Minute
	idleAfter = 20 * time.Second
	listLag   = 15 * time.Second
)

var oneCore = scheduler.Resources{"cpu": 1000}

func waitUntilStopped(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil }

// operator looks at a cluster through one server.
type operator struct {
	*testing.T
	node *cluster.Node
	poll time.Duration
}

func (o *operator) check(_ any, err error) {
	o.Helper()
	if err != nil {
		o.Fatal(err)
	}
}

func (o *operator) await(what string, holds func() bool) {
	o.Helper()
	for began := time.Now(); !holds(); time.Sleep(o.poll) {
		if time.Since(began) > 4*timeout {
			o.Fatalf("not so: %s; workers %v, events %v", what, o.workers(), o.node.Events())
		}
	}
}

func (o *operator) workers() (names []string) {
	for row, err := range o.node.Nodes.All(o.Context()) {
		o.check(nil, err)
		if row.Value.Status.Worker {
			names = append(names, row.Key)
		}
	}
	return names
}

// scale asks for pods of which three fit on a machine.
func (o *operator) scale(replicas int) {
	o.check(o.node.Sets.Put(o.Context(), "default/web", workload.Set{
		Replicas: replicas,
		Pod:      workload.Pod{Requests: scheduler.Resources{"cpu": 300}},
	}))
}

func (o *operator) awaitSize(pods, workers int) {
	o.Helper()
	o.await("the pods are ready, on so many workers", func() bool {
		ready, names := 0, o.workers()
		for row := range o.node.Pods.All(o.Context()) {
			if row.Value.Status.Ready && slices.Contains(names, row.Value.Status.Node) {
				ready++
			}
		}
		return ready == pods && len(names) == workers
	})
}

// cloud has three servers, and provides real workers. It lists them late.
type cloud struct {
	operator
	network *memnet.Net
	dir     string
	addon   cluster.Addon
	servers map[string]*cluster.Node
	isDown  atomic.Bool // List and Delete fail

	mu     sync.Mutex
	create func(context.Context, machines.Machine) error
	made   map[string]time.Time
	nodes  map[string]*cluster.Node
	asked  map[string]int
}

func simulate(t *testing.T, test func(*cloud)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		c := &cloud{
			operator: operator{T: t, poll: time.Second},
			network:  memnet.New(memnet.Config{}),
			dir:      t.TempDir(),
			servers:  map[string]*cluster.Node{},
			made:     map[string]time.Time{},
			nodes:    map[string]*cluster.Node{},
			asked:    map[string]int{},
		}

		c.create = c.boot
		c.addon = machines.Addon(machines.Config{
			Provider:  c,
			Interval:  2 * time.Second,
			Timeout:   timeout,
			IdleAfter: idleAfter,
			Groups: []machines.Group{
				{Name: "cheap", Max: 5, Resources: oneCore, Labels: clusterparts.Labels{"price": "low"}},
				{Name: "dear", Max: 5, Resources: oneCore, Price: 3},
			},
		})
		defer c.network.Close()

		defer func() {
			for _, n := range c.nodes {
				n.Close()
			}
		}()

		cfg := cluster.Config{Token: cluster.NewCluster}
		for _, cfg.Name = range []string{"s1", "s2", "s3"} {
			n, err := c.open(cfg)
			c.check(n, err)
			defer n.Close()
			c.check(nil, n.WaitReady(t.Context()))
			c.node, c.servers[cfg.Name], cfg.Join = n, n, []string{n.Addr().String()}
			cfg.Token, err = n.Credentials.CreateToken(t.Context(), cluster.TokenOptions{Role: cluster.ServerRole})
			c.check(nil, err)
		}

		c.await("all servers vote", func() bool { return c.node.Store.Stats().Voters == 3 })
		test(c)
	})
}

func (c *cloud) open(cfg cluster.Config) (*cluster.Node, error) {
	host := c.network.Host(cfg.Name)
	cfg.Dir = filepath.Join(c.dir, cfg.Name)

	cfg.Network = host
	cfg.Listen = netip.AddrPortFrom(host.Addr(), 7000).String()
	cfg.Addons, cfg.Tune = []cluster.Addon{c.addon}, func(p *cluster.Parts) {
		p.Endpoints, p.Pressure = nil, nil
		if p.Store != nil {
			p.Store.FS, p.Gossip.Dir = disk.New(), ""
		}
	}

	return cluster.Open(cfg)
}

func (c *cloud) boot(_ context.Context, m machines.Machine) error {
	time.Sleep(7 * time.Second)
	n, err := c.open(cluster.Config{
		Name:      m.Name,
		Cluster:   m.Cluster,
		Join:      m.Join,
		Token:     m.Token,
		Resources: m.Resources,
		Run:       waitUntilStopped,
	})
	if err == nil {
		c.locked(func() { c.nodes[m.Name], c.made[m.Name] = n, time.Now() })
	}

	return err
}

func (c *cloud) locked(f func()) { c.mu.Lock(); defer c.mu.Unlock(); f() }

func (c *cloud) setCreate(f func(context.Context, machines.Machine) error) {
	c.locked(func() { c.create = f })
}

func (c *cloud) existing() (names []string) {
	c.locked(func() { names = slices.Sorted(maps.Keys(c.made)) })
	return names
}

// calls returns how often each machine was asked for.
func (c *cloud) calls() (counts []int) {
	c.locked(func() { counts = slices.Collect(maps.Values(c.asked)) })
	return counts
}

func (c *cloud) List(context.Context) (names []string, _ error) {
	if c.isDown.Load() {
		return nil, errors.New("the cloud is down")
	}
	names = c.existing()
	c.locked(func() {
		names = slices.DeleteFunc(names, func(name string) bool { return time.Since(c.made[name]) < listLag })
	})
	return names, nil
}

func (c *cloud) Create(ctx context.Context, m machines.Machine) error {
	c.mu.Lock()
	create := c.create
	c.asked[m.Name]++
	c.mu.Unlock()
	return create(ctx, m)
}

func (c *cloud) Delete(_ context.Context, name string) error {
	if c.isDown.Load() {
		panic("the cloud is down")
	}
	c.powerOff(name)
	c.locked(func() { delete(c.made, name) })
	return nil
}

func (c *cloud) powerOff(name string) {
	var n *cluster.Node
	c.locked(func() { n = c.nodes[name] })
	if n != nil {
		n.Close()
	}
}

func (c *cloud) awaitOnlyWorkers() {
	c.Helper()
	c.await("each machine is a worker", func() bool { return slices.Equal(c.existing(), c.workers()) })
}

func TestMachinesFollowThePods(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(c *cloud) {
		c.scale(8)
		c.awaitSize(8, 3)
		time.Sleep(2 * idleAfter)

		row, _ := c.node.Nodes.Get(c.Context(), c.workers()[0])
		if row.Value.Labels[machines.LabelGroup] != "cheap" || row.Value.Labels["price"] != "low" {
			c.Errorf("labels %v", row.Value.Labels)
		}

		if s := c.servers[c.node.Leader()].Stats().Addons["machines"]; s != (machines.Stats{Joined: 3}) {
			c.Errorf("%+v", s)
		}

		credentials, _ := c.node.Credentials.List(c.Context())
		for _, cred := range credentials {
			if cred.Role == cluster.WorkerRole && (cred.Token || cred.Revoked) {
				c.Errorf("after the join: %+v", cred)
			}
		}

		c.scale(3)
		c.awaitSize(3, 1)
		c.scale(0)
		c.awaitSize(0, 0)
		c.awaitOnlyWorkers()
		if !slices.Equal(c.calls(), []int{1, 1, 1}) {
			c.Errorf("calls of Create: %v", c.calls())
		}

		credentials, err := c.node.Credentials.List(c.Context())
		if err != nil || slices.ContainsFunc(credentials, func(cred state.Credential) bool {
			return cred.Role == cluster.WorkerRole
		}) {
			c.Errorf("after the deletion: %+v, %v", credentials, err)
		}

		c.await("no record is left", func() bool {
			for range c.node.Store.Range(c.Context(), raftstore.Range{Prefix: workload.Prefix + "machines/"}) {
				return false
			}
			return true
		})
	})
}

func TestNextLeaderAsksForTheSameMachines(t *testing.T) {
	simulate(t, func(c *cloud) {
		c.setCreate(func(ctx context.Context, _ machines.Machine) error { <-ctx.Done(); return ctx.Err() })
		c.scale(6)
		c.await("both are asked for", func() bool { return len(c.calls()) == 2 })
		c.setCreate(c.boot)
		leader := c.servers[c.node.Leader()]
		leader.Close()
		if leader == c.node {
			c.node = c.servers["s1"]
		}

		c.awaitSize(6, 2)
		if !slices.Equal(c.calls(), []int{2, 2}) {
			c.Errorf("calls of Create: %v", c.calls())
		}
	})
}

func TestAnotherGroupStandsInForOneThatFails(t *testing.T) {
	scale.Gate(t)

	for name, fail := range map[string]func(appear func()) error{
		"it never joins":               func(appear func()) error { appear(); return nil },
		"a panic":                      func(func()) error { panic("sold out") },
		"an error, and yet it is made": func(appear func()) error { time.AfterFunc(10*time.Second, appear); return errors.New("no answer") },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(c *cloud) {
				c.setCreate(func(ctx context.Context, m machines.Machine) error {
					if m.Group == "dear" {
						return c.boot(ctx, m)
					}
					return fail(func() { c.locked(func() { c.made[m.Name] = time.Now() }) })
				})

				c.scale(2)
				c.awaitSize(2, 1)
				time.Sleep(listLag)
				c.awaitOnlyWorkers()
				if !strings.HasPrefix(c.workers()[0], "dear-") || len(c.calls()) != 2 {
					c.Errorf("workers %v after %d machines", c.workers(), len(c.calls()))
				}
			})
		})
	}
}

func TestGoneMachinesAreForgottenOnlyByAList(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(c *cloud) {
		c.scale(6)
		c.awaitSize(6, 2)
		time.Sleep(2 * listLag)

		old := c.workers()
		for _, name := range old { // all at once, which pauses evictions
			c.Delete(c.Context(), name)
		}

		c.isDown.Store(true)
		time.Sleep(timeout)
		if slices.ContainsFunc(old, func(name string) bool { return !slices.Contains(c.workers(), name) }) {
			c.Errorf("without a list, %v have become %v", old, c.workers())
		}

		c.isDown.Store(false)
		c.awaitSize(6, 2)
		c.awaitOnlyWorkers()

		c.isDown.Store(true)
		c.scale(0)
		c.awaitSize(0, 0)
		time.Sleep(10 * time.Second)
		c.isDown.Store(false)
		c.awaitOnlyWorkers()
	})
}

func TestDataAndOthersNodesStay(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(c *cloud) {
		ctx := c.Context()
		c.check(c.node.Claims.Put(ctx, "default/data", workload.Claim{}))
		c.check(c.node.Pods.Put(ctx, "default/db", workload.Pod{Claims: []string{"data"}, Requests: oneCore}))
		c.awaitSize(1, 1)
		own := c.workers()[0]
		c.check(c.node.Pods.Delete(ctx, "default/db"))
		token, err := c.node.Credentials.CreateToken(ctx, cluster.TokenOptions{
			Role: cluster.WorkerRole,
			Node: &cluster.NodeInfo{Labels: clusterparts.Labels{machines.LabelGroup: "cheap"}},
		})
		c.check(token, err)
		c.check(nil, c.boot(ctx, machines.Machine{
			Name:      "cheap-lookalike",
			Join:      []string{c.node.Addr().String()},
			Token:     token,
			Resources: oneCore,
		}))

		expectBoth := func(why string) {
			time.Sleep(3 * idleAfter)
			if len(c.workers()) != 2 || len(c.existing()) != 2 {
				c.Fatalf("with %s: workers %v, machines %v", why, c.workers(), c.existing())
			}
		}

		expectBoth("a claim")
		c.check(c.node.PersistentVolumes.Put(ctx, "disk", workload.PersistentVolume{Size: 1, Node: own, Path: c.dir}))
		c.check(c.node.Claims.Delete(ctx, "default/data"))
		expectBoth("a volume")
		c.check(c.node.PersistentVolumes.Delete(ctx, "disk"))

		c.await("only the other is left", func() bool {
			return slices.Equal(c.existing(), []string{"cheap-lookalike"})
		})

		c.awaitOnlyWorkers()
	})
}

func TestMachineStaysUntilItIsBackFromARestore(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(c *cloud) {
		c.scale(1)
		c.awaitSize(1, 1)
		name, rows := c.workers()[0], table.New[cluster.NodeInfo](c.node.Store, c.node.Nodes.Prefix())
		c.powerOff(name)

		c.check(rows.Update(c.Context(), name, func(i *cluster.NodeInfo) error {
			i.Status.Cluster = "earlier"
			return nil
		}))

		c.scale(0)
		time.Sleep(2 * timeout)
		if !slices.Contains(c.existing(), name) {
			c.Fatal("it was deleted")
		}

		c.check(nil, c.node.Forget(c.Context(), name))
		c.awaitSize(0, 0)
	})
}

func TestWorkerLosesItsTunnelsWithItsKey(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(c *cloud) {
		c.scale(6)
		c.awaitSize(6, 2)
		names, rows := c.workers(), table.New[cluster.NodeInfo](c.node.Store, c.node.Nodes.Prefix())
		credentials, err := c.node.Credentials.List(c.Context())
		c.check(nil, err)

		for _, key := range credentials {
			if key.Role != cluster.WorkerRole || key.Token {
				continue
			}

			c.check(rows.Update(c.Context(), key.Name, func(i *cluster.NodeInfo) error {
				i.Status.Tunnel, i.Status.VXLAN.Port = "key", 1
				return nil
			}))

			if key.Name == names[0] {
				c.check(c.node.Credentials.Revoke(c.Context(), key.ID))
			} else {
				ctx, cancel := context.WithTimeout(c.Context(), 200*time.Millisecond)
				_ = c.node.Forget(ctx, key.Name) // the lease lasts longer
				cancel()
			}

			row, err := rows.Get(c.Context(), key.Name)
			if err != nil || row.Value.Status.Tunnel != "" || row.Value.Status.VXLAN.Port != 0 {
				c.Errorf("%+v, %v", row.Value.Status, err)
			}
		}

		c.scale(0)
		for _, name := range names { // with both down, evictions are paused
			c.check(nil, c.node.Forget(c.Context(), name))
		}

		c.awaitSize(0, 0)
	})
}
