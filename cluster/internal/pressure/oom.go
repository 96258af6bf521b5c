package pressure

import (
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// nodeCritical is the priority of Kubernetes' class system-node-critical.
const nodeCritical = 2_000_001_000

var machineMemory = sync.OnceValue(func() int64 { return measureMemory(readFile).MemoryBytes })

// OOMScore returns the oom_score_adj for a container or process of a pod, which requests so many bytes of memory.
// isBounded says that the pod's limit of memory is enforced.
func OOMScore(p workload.Pod, request int64, isBounded bool) int {
	spared := p.Priority >= nodeCritical || isBounded && p.IsGuaranteed()
	return chooseOOMScore(spared, request, machineMemory(), procfs.OwnOOMScore())
}

// chooseOOMScore gives a kubelet's scores. The kernel adds the thousandths of the memory that a process uses, so a
// process beyond its request goes before any that is within its request. No pod goes after the node.
func chooseOOMScore(spared bool, request, machine int64, ofNode int) int {
	const ofSpared, leastOfOthers, highest = -997, 3, 1000

	score := highest
	switch {
	case spared:
		score = ofSpared
	case request > 0 && machine > 0:
		share := int(1000 * float64(min(request, machine)) / float64(machine))
		score = min(max(highest-share, leastOfOthers), highest-1)
	}

	return min(max(score, ofNode+2), highest)
}
