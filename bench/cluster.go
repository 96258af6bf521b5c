package main

import (
	"context"
	cryptorand "crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"golang.org/x/sync/errgroup"
)

// clusterRows have no peer: no other system is a library of this kind. Stores are on the real disk, with fsync.
func clusterRows() []row {
	alone := func(work string, measure measureFunc) row {
		return row{area: "cluster", work: work, unit: "ms", ours: measure}
	}

	rows := []row{
		alone("three nodes: a process, from the Put of its set until it is ready, p50", measureProcessStart),
		alone("100,000 pods: a node restarts, until it is ready", measureRestartWithManyPods),
	}

	for _, limit := range []time.Duration{2 * time.Second, 5 * time.Second, 10 * time.Second} {
		work := fmt.Sprintf("Failover %v: the node that leads is cut off, until its pods run elsewhere, worst of 30",
			limit)
		rows = append(rows, row{
			area:   "cluster",
			work:   work,
			unit:   "ms",
			peer:   "what Config.Failover promises",
			target: ratioAtMost(1),
			both: func(ctx context.Context) (float64, float64, error) {
				worst, err := measureWorstFailover(ctx, limit)
				return worst, toMillis(limit), err
			},
		})
	}

	return rows
}

func millisSince(t time.Time) float64 { return float64(time.Since(t).Microseconds()) / 1000 }

// podArgument makes this program a pod that listens at once.
const podArgument = "listen-as-pod"

func listenAsPod(addr string) error {
	l, err := net.Listen("tcp", addr)
	for err == nil {
		var c net.Conn
		c, err = l.Accept()
		if err == nil {
			c.Close()
		}
	}
	return err
}

// realCluster is three nodes on the loopback interface.
type realCluster struct {
	dir     string
	configs []cluster.Config
	nodes   []*cluster.Node
}

func openRealCluster(
	ctx context.Context, run func(context.Context, cluster.Running) error,
) (c *realCluster, err error) {
	c = &realCluster{}
	c.dir, err = os.MkdirTemp("", "bench-cluster")
	if err != nil {
		return nil, err
	}

	var join []string
	secret := cryptorand.Text()
	for _, name := range []string{"n1", "n2", "n3"} {
		cfg := cluster.Config{Name: name, Dir: filepath.Join(c.dir, name), Join: join, BootstrapExpect: 3, Run: run}
		if run != nil { // a node that runs processes needs credentials
			cfg.TLS, err = raftstore.SecretTLS(name, secret)
			if err != nil {
				return nil, errors.Join(err, c.closeAndRemove())
			}
		}

		n, err := cluster.Open(cfg)
		if err != nil {
			return nil, errors.Join(err, c.closeAndRemove())
		}
		cfg.Listen, join = n.Addr().String(), []string{n.Addr().String()}
		c.configs, c.nodes = append(c.configs, cfg), append(c.nodes, n)
	}

	for _, n := range c.nodes {
		if err := n.WaitReady(ctx); err != nil {
			return nil, errors.Join(err, c.closeAndRemove())
		}
	}

	return c, nil
}

func (c *realCluster) closeAndRemove() (err error) {
	for _, n := range c.nodes {
		err = errors.Join(err, n.Close())
	}
	return errors.Join(err, os.RemoveAll(c.dir))
}

// measureProcessStart returns the median milliseconds from the Put of a set until its process is ready.
func measureProcessStart(ctx context.Context) (_ float64, err error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}

	c, err := openRealCluster(ctx, cluster.Processes{EndWithNode: true}.Run)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, c.closeAndRemove()) }()

	set := workload.Set{Replicas: 1, Pod: workload.Pod{
		Command: []string{self, podArgument, "$(POD_IP):8080"},
		Ports:   []clusterparts.PodPort{{Name: "http", Port: 8080}},
	}}
	var took []time.Duration
	for i := range 21 {
		time.Sleep(200 * time.Millisecond) // until the cluster is idle again
		n, key, began := c.nodes[i%3], fmt.Sprint("default/web", i), time.Now()
		if _, err := n.Sets.Put(ctx, key, set); err != nil {
			return 0, err
		}
		if _, err := n.Sets.Wait(ctx, key); err != nil {
			return 0, err
		}
		took = append(took, time.Since(began))
	}

	return medianMicros(took) / 1000, nil
}

func measureRestartWithManyPods(ctx context.Context) (float64, error) {
	ms, err := timeRestarts(ctx, nodeArgument)
	return median(ms[nodeArgument]), err
}

func measureRestartAgainstStore(ctx context.Context) (node, store float64, err error) {
	ms, err := timeRestarts(ctx, slices.Repeat([]string{storeArgument, nodeArgument}, 3)...)
	return median(ms[nodeArgument]), median(ms[storeArgument]), err
}

// timeRestarts stores 1,000 services of 100 pods each, which run on 1,000 nodes that only have rows. Ready means that
// the restarted node serves all their names and endpoints. It restarts once for each of the arguments, and returns the
// times by those.
func timeRestarts(ctx context.Context, arguments ...string) (ms map[string][]float64, err error) {
	c, err := openRealCluster(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.closeAndRemove()) }()

	var rev raftstore.Revision
	for i := range 1000 {
		rev, err = storeRunningSet(ctx, c.nodes[0], i)
		if err != nil {
			return nil, err
		}
	}

	i := slices.IndexFunc(c.nodes, func(n *cluster.Node) bool {
		return n.Name() != n.Leader() && !n.Store.Stats().Leading
	})

	if err := errors.Join(c.nodes[0].WaitRevision(ctx, rev), c.nodes[i].Close()); err != nil {
		return nil, err
	}

	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	debug.FreeOSMemory() // so that this process does not collect the garbage of the set-up meanwhile
	cfg, ms := c.configs[i], map[string][]float64{}
	for _, as := range arguments {
		out, err := exec.CommandContext(ctx, self, as, cfg.Name, cfg.Dir, cfg.Listen).CombinedOutput()
		if err != nil {
			return nil, fmt.Errorf("running %s: %w: %s", as, err, out)
		}

		took, err := strconv.ParseFloat(string(out), 64)
		if err != nil {
			return nil, fmt.Errorf("reading the time of %s: %w", as, err)
		}
		ms[as] = append(ms[as], took)
	}

	return ms, nil
}

// storeArgument is as nodeArgument, for only the store of that node.
const storeArgument = "restart-as-store"

var restarters = map[string]func(name, dir, listen string) error{
	nodeArgument:  restartAsNode,
	storeArgument: restartAsStore,
}

func restartAsStore(name, dir, listen string) error {
	began := time.Now()
	s, err := raftstore.Open(raftstore.Config{
		Name:             name,
		Cluster:          "cluster",
		Dir:              filepath.Join(dir, "store"),
		Listen:           listen,
		HeartbeatTimeout: 1500 * time.Millisecond,
	})
	if err != nil {
		return err
	}
	defer s.Close()

	if err := s.WaitReady(context.Background()); err != nil {
		return err
	}

	_, err = s.Get(context.Background(), "/apps/app999") // the last that was written
	fmt.Print(millisSince(began))
	return err
}

// nodeArgument makes this program a node that restarts, with a heap of its own, and prints how many milliseconds that
// took.
const nodeArgument = "restart-as-node"

func restartAsNode(name, dir, listen string) error {
	began := time.Now()
	n, err := cluster.Open(cluster.Config{Name: name, Dir: dir, Listen: listen})
	if err != nil {
		return err
	}
	defer n.Close()

	if err := n.WaitReady(context.Background()); err != nil {
		return err
	}

	fmt.Print(millisSince(began))
	if s := n.Stats(); s.Endpoints.Endpoints != 100_000 || s.Policy.Pods != 100_000 || s.Zone.Services != 1000 {
		return fmt.Errorf("it has %+v and %+v", s.Endpoints, s.Policy)
	}

	return nil
}

// storeRunningSet writes the rows that a service, its set's pods and one node would have. The node is Away, so that
// nobody waits for it. The leader connects to the TCP ports of such a node's pods, so these have UDP and addresses that
// stay on this machine.
func storeRunningSet(ctx context.Context, n *cluster.Node, i int) (raftstore.Revision, error) {
	name, labels := fmt.Sprint("app", i), clusterparts.Labels{"app": fmt.Sprint("app", i)}
	plan, err := workload.Plan(workload.Input{
		Key:   "default/" + name,
		Owner: "/apps/" + name,
		Now:   time.Now().UTC(),
		Set: workload.Set{Replicas: 100, Pod: workload.Pod{
			Labels:   labels,
			Command:  []string{"/bin/web", "-port", "$(PORT)"},
			Requests: map[string]int64{"cpu": 250, "memory": 1 << 28},
			Ports:    []clusterparts.PodPort{{Name: "quic", Port: 8080, Protocol: clusterparts.UDP}},
		}},
	})
	if err != nil {
		return 0, err
	}

	service := clusterparts.Service{
		Headless: true,
		Selector: labels,
		Ports:    []clusterparts.ServicePort{{Port: 8080, Protocol: clusterparts.UDP}},
	}
	if _, err := n.Services.Put(ctx, "default/"+name, service); err != nil {
		return 0, err
	}

	return n.Store.Update(ctx, func(tx *raftstore.Tx) error {
		put := func(key string, value any) {
			data, _ := json.Marshal(value)
			tx.Put(key, data)
		}

		node := fmt.Sprint("worker", i)
		put("/apps/"+name, nil)
		put(workload.Prefix+"leases/"+node, nil)
		put(n.Nodes.Prefix()+node, cluster.NodeInfo{
			Name:   node,
			Status: cluster.NodeStatus{State: cluster.Away, RunsPods: true, Failover: time.Hour},
		})

		for j, p := range plan.Create {
			s := &p.Status
			s.Node, s.Placement, s.Phase, s.Ready, s.ReadySince = node, tx.Revision(), workload.Running, true, s.Created
			s.Addrs = []netip.Addr{netip.AddrFrom4([4]byte{127, byte(72 + i>>8), byte(i), byte(j + 2)})}
			put(n.Pods.Prefix()+p.Key(), p)
			tx.Put(p.PlacementFence().Key, p.PlacementFence().Bytes)
		}

		return nil
	})
}

// measureWorstFailover runs several clusters at a time, since they mostly wait: as many as make one begin in a second.
func measureWorstFailover(ctx context.Context, limit time.Duration) (float64, error) {
	took := make([]float64, 30)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(int(limit/time.Second) + 1)

	for i := range took {
		g.Go(func() (err error) {
			took[i], err = measureFailover(ctx, limit)
			return err
		})
	}

	err := g.Wait()
	return slices.Max(took), err
}

func measureFailover(ctx context.Context, limit time.Duration) (ms float64, err error) {
	var mu sync.Mutex
	running := map[string]int{} // by node
	count := func(node string, change int) int {
		mu.Lock()
		defer mu.Unlock()
		running[node] += change
		return running["n1"] + running["n2"] + running["n3"] - running[node]
	}

	c, err := cluster.Local(ctx, cluster.LocalConfig{
		Node: cluster.Config{Failover: limit, Run: func(ctx context.Context, r cluster.Running) error {
			count(r.Status.Node, 1)
			<-ctx.Done()
			count(r.Status.Node, -1)
			return nil
		}},
	})

	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	n := c.Node("n1")
	if _, err := n.Sets.Put(ctx, "default/web", workload.Set{Replicas: 6}); err != nil {
		return 0, err
	}
	if _, err := n.Sets.Wait(ctx, "default/web"); err != nil {
		return 0, err
	}

	time.Sleep(rand.N(limit / 2))
	leader := n.Leader()
	for ; !c.Node(leader).Store.Stats().Leading && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		if old := c.Node(n.Store.Stats().Leader); old != nil {
			_ = old.Store.TransferLeadership(ctx, leader) // the loop sees whether it has worked
		}
	}

	began := time.Now()
	for c.Partition(leader); count(leader, 0) < 6 && ctx.Err() == nil; {
		time.Sleep(5 * time.Millisecond)
	}

	return millisSince(began), ctx.Err()
}
