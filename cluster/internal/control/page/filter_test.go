package page

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestPodFilterFindsWhatARowShows(t *testing.T) {
	type status = workload.PodStatus
	crash := &workload.Exit{Code: 2, Cause: cause.Exited, Message: "any"}
	pods := []workload.Pod{
		{
			Name: "a", Owner: workload.Prefix + "manifests/Deployment/shop/web",
			Origin: workload.Origin{Kind: workload.Deployment}, Status: status{Node: "n1", Ready: true},
		},
		{Name: "b", Status: status{Node: "n1", Message: "its node is not ready"}},
		{Name: "c", Status: status{Node: "n1", Message: "any", Exit: crash, Restarts: 13}},
		{Name: "d", Status: status{Message: "the port is already in use"}},
		{Name: "e", Protected: true, Expires: time.Now(), Status: status{Node: "n2", Unenforced: []string{"swap"}}},
	}

	for filter, want := range map[string]string{
		"Ready":                   "a",
		"state=ready":             "a",
		"not ready":               "bc",
		"NotReady":                "bc",
		"state=Not ready node=N1": "bc",
		`state="Not ready"`:       "bc",
		"state=Crash loop":        "c",
		"state=":                  "",
		"Crashed with exit code":  "c",
		"13 restarts":             "c",
		"already":                 "d",
		"protected expires":       "e",
		"Not enforced: swap":      "e",
		"taken":                   "",
		"set=web":                 "a",
		"set=shop/web":            "a",
		"set=deployment/shop/web": "a",
		"set=eb":                  "",
		"set=":                    "bcde",
	} {
		c := new(snapshot).takeCensus(query{filter: filter}, nil)
		for i := range pods {
			c.addPod(pods[i].Name, &pods[i])
		}

		got := ""
		for _, p := range c.shown.sorted() {
			got += p.key
		}
		if got != want {
			t.Errorf("%q finds %q; want %q", filter, got, want)
		}
	}
}

func TestNodeFilterFindsWhatACardShows(t *testing.T) {
	s := &snapshot{sources: &sources{Sources: Sources{Node: "n1"}}, common: pageState{Leader: "n1"}, nodes: []*pageNode{
		{Name: "n1", State: state.Up, Store: "leader", Gossip: "alive", Warnings: []string{"Clock: late"}},
		{Name: "n2", State: state.Down, Store: "voter", Gossip: "failed", Braked: true, Message: "shop/db waits"},
		{Name: "w1", State: state.Up, Worker: true, Draining: true, Taints: []string{"gpu:NoSchedule"}},
	}}
	find := func(q query) string {
		var names []string
		shown, _ := s.chooseNodes(q)
		for _, node := range shown {
			names = append(names, node.Name)
		}
		return strings.Join(names, " ")
	}

	onlyNodes := Viewer{MayList: func(resource, _ string) bool { return resource == nodeResource }}.scope()
	for _, c := range []struct{ filter, all, restricted string }{
		{"up", "n1 w1", "n1 w1"},
		{"this node", "n1", "n1"},
		{"worker draining noschedule", "w1", "w1"},
		{"eviction delayed", "n2", "n2"},
		{"controllers", "n1", ""},
		{"clock", "n1", ""},
		{"voter", "n2", ""},
		{"gossip failed", "n2", ""},
		{"shop/db", "n2", ""},
	} {
		all, restricted := find(query{nodeFilter: c.filter}), find(query{scope: onlyNodes, nodeFilter: c.filter})
		if all != c.all || restricted != c.restricted {
			t.Errorf("%q finds %q, and %q with fewer roles; want %q and %q",
				c.filter, all, restricted, c.all, c.restricted)
		}
	}
}
