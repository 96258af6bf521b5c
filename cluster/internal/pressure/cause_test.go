package pressure

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestSlowLeakGoesOnceItHasTakenAVictimsRoom(t *testing.T) {
	const size, least = 2000, 100
	used := map[string]int64{"leak": 1000, "a": 200, "b": 200, "c": 200, "d": 200}

	var s shortage
	var evicted []string
	for used["leak"] > 0 {
		used["leak"]++
		free := int64(size)
		var pods []Pod
		for name, n := range used {
			p := &workload.Pod{}
			p.Namespace, p.Name = "default", name
			if name == "leak" {
				p.Priority = 1
			}
			free, pods = free-n, append(pods, Pod{Pod: p})
		}

		s.observe(size, free, least, 0, func() string { return "" })
		if s.isAcute() { // 0: each step is longer than Failover
			name := s.findVictim(pods, "memory", func(p Pod) int64 { return used[p.Name] }, func(int64) string {
				return ""
			}).pod.Name
			evicted = append(evicted, name)
			delete(used, name)
		}
	}

	if len(evicted) > 2 {
		t.Errorf("evicted %v, want one other and then the leak", evicted)
	}
}
