package leader

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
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

// labelNeedsKeepFiles and schema.LabelNoKeepFiles do the same for KeepFiles, Idle and SingleProcessOOMKill.
//
// compat: v0.4.0
const labelNeedsKeepFiles = "clusterparts.github.io/needs-keep-files"

func markNeededVersion(p *workload.Pod, out *scheduler.Pod) {
	mark := func(label string) {
		labels := clusterparts.Labels{}
		maps.Copy(labels, out.Labels)
		labels[label] = "true"
		out.Labels = labels
	}

	if slices.ContainsFunc(p.HostPorts, func(h scheduler.HostPort) bool { return h.Port == 0 }) {
		mark(labelNeedsHostPorts)
	}
	if p.KeepFiles || p.Idle || p.SingleProcessOOMKill {
		mark(labelNeedsKeepFiles)
	}
}

func lacksHostPorts(p *scheduler.Pod, n *scheduler.Node) bool {
	return n.Labels[labelNoHostPorts] != "" && p.Labels[labelNeedsHostPorts] != ""
}

func lacksKeepFiles(p *scheduler.Pod, n *scheduler.Node) bool {
	return p.Labels[labelNeedsKeepFiles] != "" && n.Labels[schema.LabelNoKeepFiles] != ""
}
