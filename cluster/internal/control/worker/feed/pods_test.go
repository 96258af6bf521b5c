package feed

import (
	"encoding/json"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestAnotherNodesPodKeepsItsNameInDNS(t *testing.T) {
	x := &Index{identities: map[string]*identity{"default": {namespace: "default"}}}
	for _, inDNS := range []bool{false, true} {
		whole := workload.Pod{
			Namespace:     "default",
			Name:          "p",
			Service:       "db",
			Hostname:      "first",
			HostnameInDNS: inDNS,
			Status:        workload.PodStatus{Node: "n"},
		}

		p := readPod(&whole).(*pod)
		p.key, p.podSpec = whole.Key(), x.internSpec("default", p.podSpec)
		var sent workload.Pod

		err := json.Unmarshal(p.cutDown(), &sent)
		if got, want := sent.ForNetwork().Hostname, whole.ForNetwork().Hostname; err != nil || got != want {
			t.Errorf("a worker knows it as %q, and a server as %q: %v", got, want, err)
		}
	}
}

func TestWorkersLearnTheNameUnderASubdomain(t *testing.T) {
	for _, hostname := range []string{"", "ring-1"} {
		whole := &workload.Pod{Hostname: hostname, Subdomain: "ring", Status: workload.PodStatus{Node: "n1"}}
		read, want := readPod(whole).(*pod), whole.ForNetwork()
		if read.hostname != want.Hostname || read.service != want.Subdomain {
			t.Errorf("with the host name %q, workers get %q under %q", hostname, read.hostname, read.service)
		}
	}
}
