package procfs

import (
	"os"
	"strconv"
	"strings"
	"sync"
)

// nodeCritical is the priority of Kubernetes' class system-node-critical.
const nodeCritical = 2_000_001_000

var machineMemory = sync.OnceValue(MachineMemory)

// OOMScore returns the oom_score_adj for a container or process that requests so many bytes of memory. The priority is
// that of its pod. isGuaranteed says that the pod is Guaranteed, and that its limit of memory is enforced.
func OOMScore(request int64, priority int32, isGuaranteed bool) int {
	return chooseOOMScore(isGuaranteed || priority >= nodeCritical, request, machineMemory(), OwnOOMScore())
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

// OwnOOMScore returns the oom_score_adj of this process.
func OwnOOMScore() int {
	text, _ := os.ReadFile("/proc/self/oom_score_adj")
	score, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return score
}
