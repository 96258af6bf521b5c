// Package usage measures the CPU and memory that pods use, and the requests that gateways serve.
//
// Nothing is written to the store, and nothing is measured until somebody asks. Each node answers for its own pods with
// a [Meter], and for its gateway with [TrafficHandler]. A [Collector] asks the nodes and caches their
// answers for autoscalers, the dashboard and callers of Node.Usage.
package usage

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

const (
	answerTimeout  = 3 * time.Second  // for a node's whole answer
	answerLifetime = 5 * time.Second  // a node is asked no more often
	maxAnswerAge   = 30 * time.Second // an older answer is not shown
	maxConcurrent  = 256              // nodes that are asked at once
)

// The limits of one node's answer. A worker may send anything.
const (
	maxPods   = 1 << 16
	maxCPU    = 1 << 24 // millicores
	maxMemory = 1 << 48 // bytes

	maxContainers = 256 // of a pod
	maxNameBytes  = 63  // of a container
)

// Config is what a [Collector] needs of its node. All fields are required.
type Config struct {
	// Dial sends a request to a node, which may be the local one.
	Dial func(ctx context.Context, node, request string, args any) (*peer.Conn, error)
	// IsUp reports whether a node is worth asking.
	IsUp func(node string) bool
	// NodeOf returns the node on which a pod is placed, or "" if the pod is unknown.
	NodeOf func(podKey string) string
	// Gateways returns the names of the nodes that are up and may have a gateway.
	Gateways func(context.Context) []string
	Logger   *slog.Logger
}

// Collector asks nodes for the usage of their pods and for their traffic, and caches the answers. It is safe for
// concurrent use.
type Collector struct {
	cfg           Config
	request       string // that nodes answer with the usage of their pods
	podsWanted    chan []*workload.Pod
	trafficWanted chan struct{}
	traffic       atomic.Pointer[trafficSample]

	mu      sync.Mutex
	answers map[string]answer        // by node
	asking  map[string]chan struct{} // closed when the request to that node has ended
}

type answer struct {
	time time.Time
	pods map[string]workload.Usage // empty if the node has not answered
}

// NewCollector returns a Collector with an empty cache.
func NewCollector(cfg Config) *Collector {
	return &Collector{
		cfg:           cfg,
		request:       Request,
		podsWanted:    make(chan []*workload.Pod, 1),
		trafficWanted: make(chan struct{}, 1),
		answers:       map[string]answer{},
		asking:        map[string]chan struct{}{},
	}
}

// Fetch returns the usage of the running pods, in their order. It asks each node whose cached answer is too old. A pod
// is left out if its node does not answer, or does not measure the pod.
func (c *Collector) Fetch(ctx context.Context, pods []*workload.Pod) []workload.Usage {
	nodes := map[string]bool{}
	for _, p := range pods {
		if p.Status.Phase == workload.Running {
			nodes[p.Status.Node] = true
		}
	}

	c.refreshAll(ctx, slices.Collect(maps.Keys(nodes)))
	return c.lookUp(pods)
}

func (c *Collector) refreshAll(ctx context.Context, nodes []string) {
	var g errgroup.Group
	g.SetLimit(maxConcurrent)

	for _, node := range nodes {
		g.Go(func() error {
			c.refresh(ctx, node)
			return nil
		})
	}

	_ = g.Wait() // none fails
}

// Cached returns the cached usage of the pods by key, and has [Collector.Run] refresh it for the next call. Cached does
// not wait, since the dashboard must show at once what is wrong with a cluster.
func (c *Collector) Cached(pods []*workload.Pod) map[string]workload.Usage {
	select {
	case c.podsWanted <- pods:
	default:
	}

	known := map[string]workload.Usage{}
	for _, u := range c.lookUp(pods) {
		known[u.Pod] = u
	}

	return known
}

// CachedTraffic returns the cached traffic by route, or nil, and has [Collector.Run] refresh it for the next call.
func (c *Collector) CachedTraffic() map[string]Traffic {
	chans.Signal(c.trafficWanted)

	last := c.traffic.Load()
	if last == nil || time.Since(last.time) >= maxAnswerAge {
		return nil
	}

	return last.rates
}

// Run refreshes what Cached and CachedTraffic were asked for, until ctx ends.
func (c *Collector) Run(ctx context.Context) {
	for {
		select {
		case pods := <-c.podsWanted:
			c.Fetch(ctx, pods)
		case <-c.trafficWanted:
			c.fetchTraffic(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// refresh asks a node unless its answer is fresh. Concurrent callers share one request.
func (c *Collector) refresh(ctx context.Context, node string) {
	for ctx.Err() == nil {
		c.mu.Lock()
		other := c.asking[node]
		fresh := time.Since(c.answers[node].time) < answerLifetime
		if other == nil && !fresh {
			c.asking[node] = make(chan struct{})
		}
		c.mu.Unlock()

		switch {
		case fresh:
			return
		case other == nil:
			c.storeAnswer(ctx, node, c.askNode(ctx, node))
			return
		}

		select {
		case <-other:
		case <-ctx.Done():
		}
	}
}

func (c *Collector) storeAnswer(ctx context.Context, node string, pods map[string]workload.Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()

	close(c.asking[node])
	delete(c.asking, node)

	if ctx.Err() == nil { // otherwise the caller has given up, and the node has not failed
		c.answers[node] = answer{time: time.Now(), pods: pods}
	}
}

func (c *Collector) lookUp(pods []*workload.Pod) (all []workload.Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.forgetOldAnswers()
	for _, p := range pods {
		u, known := c.answers[p.Status.Node].pods[p.Key()]
		if known && u.Placement == p.Status.Placement && !p.Finished() {
			all = append(all, u)
		}
	}

	return all
}

// forgetOldAnswers needs mu.
func (c *Collector) forgetOldAnswers() {
	maps.DeleteFunc(c.answers, func(_ string, a answer) bool { return time.Since(a.time) > maxAnswerAge })
}

// askNode returns as much of a node's answer as arrives in time.
func (c *Collector) askNode(ctx context.Context, node string) map[string]workload.Usage {
	if !c.cfg.IsUp(node) {
		return nil
	}

	pods := map[string]workload.Usage{}
	err := c.ask(ctx, node, c.request, func(conn *peer.Conn) error { return c.receivePods(conn, node, pods) })
	if err != nil {
		c.cfg.Logger.Debug("a node has not told the usage of its pods", "node", node, "error", err)
	}

	return pods
}

// ask sends a request, and closes the connection when receive returns or the time is over.
func (c *Collector) ask(ctx context.Context, node, request string, receive func(*peer.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	conn, err := c.cfg.Dial(ctx, node, request, struct{}{})
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	return receive(conn)
}

// receivePods reads an answer into pods. It believes a node only about the pods that are placed there.
func (c *Collector) receivePods(conn *peer.Conn, node string, pods map[string]workload.Usage) error {
	for range maxPods {
		var u workload.Usage
		if err := conn.ReceiveLine(&u); err != nil {
			return err
		}

		if u.Pod == "" {
			break
		}
		if c.cfg.NodeOf(u.Pod) != node {
			continue
		}

		u.Node = node
		u.CPU = min(max(u.CPU, 0), maxCPU)
		u.Memory = min(max(u.Memory, 0), maxMemory)
		u.Breakdown = boundBreakdown(u.Breakdown)
		pods[u.Pod] = u
	}

	return nil
}

// boundBreakdown returns nil for a breakdown that no pod can have.
func boundBreakdown(b *workload.UsageBreakdown) *workload.UsageBreakdown {
	if b == nil || len(b.Containers) > maxContainers {
		return nil
	}

	for name, c := range b.Containers {
		if len(name) > maxNameBytes {
			return nil
		}
		b.Containers[name] = workload.ContainerUsage{
			Memory: min(max(c.Memory, 0), maxMemory),
			CPU:    min(max(c.CPU, 0), maxCPU),
		}
	}

	return b
}
