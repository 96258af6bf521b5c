package agent

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

func hasHostPort(p *workload.Pod, port uint16) bool {
	return slices.ContainsFunc(p.HostPorts, func(h scheduler.HostPort) bool { return h.Port == port })
}

// isFixedHostPort reports whether a pod of the node has asked for that port of the machine, even if it has not started.
func (a *Agent) isFixedHostPort(port uint16) bool {
	isThat := func(own clusterparts.PodPort) bool { return own.Port == port }
	for _, row := range a.pods.All() {
		p := row.Value
		if !p.Finished() && (hasHostPort(p, port) || p.HostNetwork && slices.ContainsFunc(p.Ports, isThat)) {
			return true
		}
	}

	return false
}

// assignAddresses returns a status with Addrs, Ports and HostAddrs. The pod keeps what it has.
func (rc *reconciler) assignAddresses(ctx context.Context, p *workload.Pod) (s workload.PodStatus, err error) {
	pool, isNew := rc.agent.addresses, len(p.Status.Addrs) == 0
	s = p.Status
	if isNew {
		s, err = pool.Assign(ctx, p)
		if err != nil {
			return s, err
		}
	}

	s.HostAddrs, err = pool.AssignHostAddrs(ctx, p, &s)
	if err != nil && isNew {
		pool.Free(rc.key, s, 0)
	}

	return s, err
}

// refreshHostAddrs is for a pod that has run here before. The machine may have another address by now, or a node of an
// earlier version may have started the pod.
func (rc *reconciler) refreshHostAddrs(ctx context.Context, r *runner.Running) error {
	if len(r.HostPorts) == 0 || r.Status.Stop != "" {
		return nil
	}

	addrs, err := rc.agent.addresses.AssignHostAddrs(ctx, &r.Pod, &r.Status)
	if err == nil && !slices.Equal(addrs, r.Status.HostAddrs) {
		r.Status.HostAddrs = addrs
		rc.changeStatus(func(s *workload.PodStatus) { s.HostAddrs = addrs })
	}

	return err
}
