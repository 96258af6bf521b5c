package pressure

import (
	"slices"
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

func TestCriticalPodsGoLast(t *testing.T) {
	priorities := map[string]int32{"high": 1_000_000_000, "cluster": 2_000_000_000, "node": 2_000_001_000}
	for _, c := range []struct {
		name string
		free int64
		used map[string]int64
		want []string
	}{
		{"the largest", 0, map[string]int64{"plain": 20, "high": 10, "node": 500}, []string{"plain", "high", "node"}},
		{"half is left", 60, map[string]int64{"node": 500}, nil},
		{"in vain", 0, map[string]int64{"plain": 10, "node": 50}, []string{"plain"}},
		{"two classes", 0, map[string]int64{"cluster": 200, "node": 500}, []string{"cluster"}},
	} {
		var evicted []string
		for s := (shortage{free: c.free, least: 100}); s.isAcute(); {
			var pods []Pod
			for name := range c.used {
				pods = append(pods, Pod{Pod: &workload.Pod{Name: name, Priority: priorities[name]}})
			}

			use := func(p Pod) int64 { return c.used[p.Name] }
			found := s.findVictim(pods, "memory", use, formatBytes)
			if found == nil {
				break
			}

			evicted = append(evicted, found.pod.Name)
			s.free += c.used[found.pod.Name]
			delete(c.used, found.pod.Name)
		}

		if !slices.Equal(evicted, c.want) {
			t.Errorf("%s: evicted %v, want %v", c.name, evicted, c.want)
		}
	}
}
