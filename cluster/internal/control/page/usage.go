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

// samplePods chooses the pods to measure, so that a viewer does not make a server ask all nodes of a large cluster.
func (s *snapshot) samplePods(c *census) (pods []*workload.Pod) {
	nodes := map[string]bool{}
	for _, ref := range c.measured.sorted() {
		if len(nodes) == maxMeasuredNodes && !nodes[ref.node] {
			continue
		}

		nodes[ref.node] = true
		if row, found := s.view.Pods.Get(ref.key); found {
			pods = append(pods, row.Value)
		}
	}

	return pods
}

// measureLoad also fills in the Usage of the items.
func (s *snapshot) measureLoad(c *census, items []pagePod) *pageLoad {
	pods := s.samplePods(c)
	if len(pods) == 0 {
		return nil
	}

	usage := s.Usage(pods)
	for i := range items {
		if u, known := usage[items[i].Key]; known {
			items[i].Usage = (&pageUsage{Memory: u.Memory})
			if u.Window > 0 {
				items[i].Usage.CPU = &u.CPU
			}
		}
	}

	load := &pageLoad{Measured: len(usage), Running: c.running}
	for _, u := range usage {
		load.CPU += u.CPU
		load.Memory += u.Memory
	}

	return load
}
