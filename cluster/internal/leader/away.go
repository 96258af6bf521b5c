package leader

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"golang.org/x/sync/errgroup"
)

// awayController takes the dead pods of nodes that are Away out of their services. Such a node does not know whether its program
// alone restarts or its machine goes too, and probes nothing.
//
// A policy may keep the leader from a pod, and a pod may have no TCP port. So silence counts against a pod only if it has answered
// before, or if its machine does not even refuse a connection to the node's port.
type awayController struct {
	cfg  *Config
	view *view.View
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
					s.Ready, s.Message = false, "it does not answer, and node "+name+" is away"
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

// findDeadPods probes the node's machine and its ready pods once, all at the same time.
func (c *awayController) findDeadPods(ctx context.Context, a *absence, node state.NodeInfo, timeout time.Duration) (dead []*workload.Pod) {
	probing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rows := c.view.Pods.By(workload.ByNode, node.Name)
	answers := make([]bool, len(rows))
	var wg sync.WaitGroup
	for i, row := range rows {
		if row.Value.Status.Ready {
			wg.Go(func() { answers[i] = c.probePod(probing, row.Value) })
		}
	}
	machineLives := !isSilence(connect(probing, c.cfg.Network, node.Status.Addr))
	if wg.Wait(); ctx.Err() != nil {
		return nil
	}
	for i, row := range rows {
		switch key := row.Key; {
		case answers[i]:
			a.answered[key], a.failures[key] = true, 0
		case !row.Value.Status.Ready || machineLives && !a.answered[key]:
			a.failures[key] = 0
		default:
			if a.failures[key]++; a.failures[key] >= awayFailures {
				dead = append(dead, row.Value)
			}
		}
	}
	return dead
}

// probePod reports whether the pod's first TCP port accepts a connection.
func (c *awayController) probePod(ctx context.Context, p *workload.Pod) bool {
	for i, port := range p.Ports {
		if cmp.Or(port.Protocol, clusterparts.TCP) == clusterparts.TCP && len(p.Status.Addrs) > 0 {
			if i < len(p.Status.Ports) { // it shares the node's address
				port.Port = p.Status.Ports[i]
			}
			return connect(ctx, c.cfg.PodNetwork, netip.AddrPortFrom(p.Status.Addrs[0], port.Port)) == nil
		}
	}
	return false
}

// isSilence reports whether a connection has failed for want of any answer, and not by a refusal or a fault on this side.
func isSilence(err error) bool {
	netErr, _ := errors.AsType[net.Error](err)
	return netErr != nil && netErr.Timeout() || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.EHOSTDOWN)
}

func connect(ctx context.Context, network clusterparts.Network, to netip.AddrPort) error {
	conn, err := network.DialContext(ctx, "tcp", to.String())
	if err == nil {
		conn.Close()
	}
	return err
}
