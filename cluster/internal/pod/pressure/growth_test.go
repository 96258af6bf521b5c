package pressure

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestPodThatHasTakenTheRoomGoesFirst(t *testing.T) {
	const size, least = 2000, 100
	type uses = map[string]int64
	specs := map[string]workload.Pod{
		"high":     {Priority: 9},
		"critical": {Priority: 2_000_000_000},
		"asked":    {Requests: map[string]int64{"memory": 750}},
	}

	for _, c := range []struct {
		name  string
		steps []uses
		want  string
	}{
		{"before a larger one", []uses{{}, {"old": 1200}, {"old": 1200, "new": 750}}, "new"},
		{"before a lower priority", []uses{{}, {"old": 200, "high": 1750}}, "high"},
		{"slowly", []uses{{}, {"old": 1200, "high": 670}, {"old": 1200, "high": 701}}, "high"},
		{"after a restart", []uses{{"old": 1200}, {"old": 1200, "high": 750}}, "high"},
		{"not if critical", []uses{{}, {"old": 200, "critical": 1750}}, "old"},
		{"not within its request", []uses{{}, {"old": 1200}, {"old": 1200, "asked": 750}}, "old"},
		{"not if small", []uses{{}, {"old": 1850}, {"old": 1850, "new": 60}}, "old"},
		{"not beside a leak", []uses{{}, {"old": 1700, "new": 150}, {"old": 1720, "new": 200}}, "old"},
		{"not unseen", []uses{{"old": 200, "high": 1750}}, "old"},
	} {
		var s shortage
		var pods []Pod
		var used uses
		use := func(p Pod) int64 { return used[p.Name] }

		for _, used = range c.steps {
			free := int64(size)
			pods = nil
			for name, n := range used {
				p := specs[name]
				p.Name = name
				pods = append(pods, Pod{Pod: &p})
				free -= n
			}

			s.observe(size, free, least, 0, func() string { return "" })
			s.renewBaseline(func() []Pod { return pods }, use)
		}

		if got := s.findCauseByUse(pods, "memory", use, formatBytes).pod.Name; got != c.want {
			t.Errorf("%s: %s goes, want %s", c.name, got, c.want)
		}
	}
}
