package leader

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"golang.org/x/sync/errgroup"
)

// awayController takes the dead pods of nodes that are Away out of their services. Such a node does not know whether
// its program alone restarts or its machine goes too, and probes nothing.
//
// A policy may keep the leader from a pod, and a pod may have no TCP port. So silence counts against a pod only if it
// has answered before, or if its machine does not even refuse a connection to the node's port.
type awayController struct {
	cfg    *Config
	view   *view.View
	probes *prober
}

// absence is what the probes have shown since a node went away.
type absence struct {
	session  uint64
	answered map[string]bool // by the pod's key
	failures map[string]int  // in a row
}

const awayFailures = 2 // that make a pod not ready

func (c *awayController) Run(ctx context.Context, env *workload.Env) error {
	var mu sync.Mutex
	absences := map[string]*absence{} // a node is reconciled by one worker at a time
	reconcile := func(ctx context.Context, name string) (time.Duration, error) {
		row, _ := c.view.Nodes.Get(name)
		s := row.Value.Status
		mu.Lock()

		if s.State != state.Away {
			delete(absences, name)
		} else if a := absences[name]; a == nil || a.session != s.Session {
			absences[name] = &absence{s.Session, map[string]bool{}, map[string]int{}}
		}

		a := absences[name]
		mu.Unlock()
		if a == nil {
			return 0, nil
		}

		lease := timing.For(cmp.Or(s.Failover, c.cfg.Timings.Failover)).Lease
		unchanged := raftstore.If(env.Held.Fence(), raftstore.Cond{Key: schema.Nodes + name, Number: row.Revision})
		var g errgroup.Group
		for _, p := range c.findDeadPods(ctx, a, row.Value, lease/3) {
			g.Go(func() error {
				_, err := env.Pods.Report(ctx, p, func(s *workload.PodStatus) {
					s.Ready = false
					s.Cause, s.Message = cause.NodeNotReady, "it does not answer, and node "+name+" is away"
				}, unchanged)
				if errors.Is(err, workload.ErrMoved) || errors.Is(err, raftstore.ErrConflict) {
					return nil
				}
				return err
			})
		}

		return lease / 9, g.Wait()
	}

	return table.Reconcile(ctx, c.view.Nodes, reconcile, table.ReconcileConfig{
		Held: env.Held, Workers: 16, MinBackoff: 10 * time.Millisecond, MaxBackoff: time.Second, Logger: env.Logger,
	})
}

// findDeadPods probes the node's machine and its ready pods once.
func (c *awayController) findDeadPods(
	ctx context.Context, a *absence, node state.NodeInfo, timeout time.Duration,
) (dead []*workload.Pod) {
	rows := c.view.Pods.By(workload.ByNode, node.Name)
	answers, machineLives := make([]bool, len(rows)), false
	var wg sync.WaitGroup
	c.probes.start(ctx, &wg, c.cfg.Network, node.Status.Addr, timeout, func(err error) {
		machineLives = !suspicion.IsSilence(err)
	})

	for i, row := range rows {
		if to, ok := firstTCPPort(row.Value); ok && row.Value.Status.ContainersReady() {
			c.probes.start(ctx, &wg, c.cfg.PodNetwork, to, timeout, func(err error) { answers[i] = err == nil })
		}
	}

	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}

	for i, row := range rows {
		switch key := row.Key; {
		case answers[i]:
			a.answered[key], a.failures[key] = true, 0
		case !row.Value.Status.ContainersReady() || machineLives && !a.answered[key]:
			a.failures[key] = 0
		default:
			a.failures[key]++
			if a.failures[key] >= awayFailures {
				dead = append(dead, row.Value)
			}
		}
	}

	return dead
}

func firstTCPPort(p *workload.Pod) (_ netip.AddrPort, ok bool) {
	for i, port := range p.Ports {
		if cmp.Or(port.Protocol, clusterparts.TCP) == clusterparts.TCP && len(p.Status.Addrs) > 0 {
			if i < len(p.Status.Ports) { // it shares the node's address
				port.Port = p.Status.Ports[i]
			}
			return netip.AddrPortFrom(p.Status.Addrs[0], port.Port), true
		}
	}
	return netip.AddrPort{}, false
}

// A whole cluster can be away at once, and the leader has other work then.
const maxProbesPerSecond, maxProbesInFlight = 1000, 1024

// prober keeps the probes of all nodes within those limits. Callers are served in the order in which they came.
type prober struct {
	inFlight chan struct{}

	mu   sync.Mutex
	next time.Time // the earliest start of another probe
}

func newProber() *prober { return &prober{inFlight: make(chan struct{}, maxProbesInFlight)} }

// start waits for its turn, and then connects in a goroutine of wg. The timeout begins only then, so that waiting is
// not taken for silence. done is not called if ctx ends first.
func (p *prober) start(
	ctx context.Context,
	wg *sync.WaitGroup,
	network clusterparts.Network,
	to netip.AddrPort,
	timeout time.Duration,
	done func(error),
) {
	select {
	case p.inFlight <- struct{}{}:
	case <-ctx.Done():
		return
	}

	p.mu.Lock()
	now := time.Now()
	wait := max(p.next.Sub(now), 0)
	p.next = now.Add(wait + time.Second/maxProbesPerSecond)
	p.mu.Unlock()

	if !retry.Sleep(ctx, wait) {
		<-p.inFlight
		return
	}

	wg.Go(func() {
		defer func() { <-p.inFlight }()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		conn, err := network.DialContext(ctx, "tcp", to.String())
		if err == nil {
			conn.Close()
		}
		done(err)
	})
}
