package leader

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// These labels are only on the scheduler's copies. They keep a pod with a host port of 0 from the nodes of earlier
// versions, which would run the pod without that port.
//
// compat: v0.3.0
const (
	labelNeedsHostPorts = "clusterparts.github.io/needs-host-ports"
	labelNoHostPorts    = "clusterparts.github.io/no-host-ports"
)

func markIfNeedsHostPorts(p *workload.Pod, out *scheduler.Pod) {
	if !slices.ContainsFunc(p.HostPorts, func(h scheduler.HostPort) bool { return h.Port == 0 }) {
		return
	}

	labels := clusterparts.Labels{}
	maps.Copy(labels, out.Labels)
	labels[labelNeedsHostPorts] = "true"
	out.Labels = labels
}

func lacksHostPorts(p *scheduler.Pod, n *scheduler.Node) bool {
	return n.Labels[labelNoHostPorts] != "" && p.Labels[labelNeedsHostPorts] != ""
}
