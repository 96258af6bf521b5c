package workload

import (
	"fmt"
	"strings"
	"testing"
)

func TestContainersShareThePodsRequests(t *testing.T) {
	cpu := func(amount int64) map[string]int64 { return map[string]int64{"cpu": amount} }
	p := Pod{
		Namespace: "default", Name: "a", Requests: cpu(1000),
		Init:       []Container{{Name: "init", Requests: cpu(900)}, {Name: "side", Sidecar: true, Requests: cpu(100)}},
		Containers: []Container{{Name: "other", Requests: cpu(200)}, {Name: "none"}},
	}

	var got []int64
	for _, c := range p.AllContainers() {
		got = append(got, p.Only(c).Requests["cpu"])
	}

	if err := p.Validate(); fmt.Sprint(got) != "[900 100 700 200 0]" || p.Requests["cpu"] != 1000 || err != nil {
		t.Errorf("of %v they get %v: %v", p.Requests, got, err)
	}

	for _, requests := range []map[string]int64{cpu(-1), cpu(701), cpu(1 << 62), {"memory": 1}} {
		p.Containers[1].Requests = requests
		if err := p.Validate(); err == nil || !strings.Contains(err.Error(), "containers[1].requests[") {
			t.Errorf("with %v: %v", requests, err)
		}
	}
}
