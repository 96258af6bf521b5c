package page

import (
	"github.com/clusterparts/clusterparts/cluster/workload"
)

type pageUsage struct {
	CPU    *int64 `json:"cpu,omitempty"` // millicores
	Memory int64  `json:"memory"`
}

// pageLoad is the sum over the running pods that a request selects, as far as they are measured.
type pageLoad struct {
	CPU      int64 `json:"cpu"` // millicores
	Memory   int64 `json:"memory"`
	Measured int   `json:"measured"`
	Running  int   `json:"running"`
}

// sample chooses the pods to measure, so that a viewer does not make a server ask all nodes of a large cluster.
type sample struct {
	pods    []*workload.Pod
	nodes   map[string]bool
	running int
}

func (s *sample) offer(p *listedPod) {
	if !p.isRunning {
		return
	}
	s.running++
	if len(s.pods) < maxMeasuredPods && (len(s.nodes) < maxMeasuredNodes || s.nodes[p.node]) {
		s.pods, s.nodes[p.node] = append(s.pods, p.whole()), true
	}
}

// measure also fills in the Usage of the items.
func (s *sample) measure(n *sources, items []pagePod) *pageLoad {
	if len(s.pods) == 0 {
		return nil
	}

	usage := n.Usage(s.pods)
	for i := range items {
		if u, known := usage[items[i].Key]; known {
			items[i].Usage = (&pageUsage{Memory: u.Memory})
			if u.Window > 0 {
				items[i].Usage.CPU = &u.CPU
			}
		}
	}

	load := &pageLoad{Measured: len(usage), Running: s.running}
	for _, u := range usage {
		load.CPU += u.CPU
		load.Memory += u.Memory
	}

	return load
}
