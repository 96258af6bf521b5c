package netpolicy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestRestricts(t *testing.T) {
	db, web := mustSelector(t, "app=db"), mustSelector(t, "app=web")
	teams := mustSelector(t, "team")
	onDB := func(tier Tier, action Action) ClusterPolicy {
		return ClusterPolicy{
			Name: "p", Tier: tier, Subject: ClusterPeer{Namespaces: teams, Pods: db},
			Egress: []ClusterRule{{Action: action, Peers: []ClusterPeer{{Namespaces: teams, Pods: web}}}},
		}
	}

	for name, c := range map[string]struct {
		policy any
		want   bool
	}{
		"none":                 {nil, false},
		"isolates":             {NetworkPolicy{}, true},
		"admits some":          {NetworkPolicy{Ingress: []Rule{{Peers: []Peer{{Pods: web}}}}}, true},
		"admits one port":      {NetworkPolicy{Ingress: []Rule{{Ports: []Port{{Port: 80}}}}}, true},
		"admits all":           {NetworkPolicy{Ingress: []Rule{{}}}, false},
		"admits all, sends no": {NetworkPolicy{Ingress: []Rule{{}}, Types: []Direction{Ingress, Egress}}, true},
		"accepts":              {onDB(Admin, Accept), false},
		"passes":               {onDB(Admin, Pass), false},
		"denies":               {onDB(Admin, Deny), true},
		"denies by default":    {onDB(Baseline, Deny), true},
	} {
		tr := newTracker(t, TrackerConfig{})
		must(t, tr.SetNamespace(clusterparts.Namespace{Name: "shop", Labels: clusterparts.Labels{"team": "a"}}))
		for i, app := range []string{"db", "web"} {
			must(t, tr.SetPod(clusterparts.Pod{
				Namespace: "shop", Name: app, Labels: clusterparts.Labels{"app": app},
				Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)})},
			}))
		}

		switch p := c.policy.(type) {
		case NetworkPolicy:
			p.Namespace, p.Name, p.PodSelector = "shop", "p", db
			must(t, tr.SetPolicy(p))
		case ClusterPolicy:
			must(t, tr.SetClusterPolicy(p))
		}

		if got := tr.Restricts("shop/db"); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
		if tr.Restricts("shop/web") || tr.Restricts("shop/unknown") {
			t.Errorf("%s: restricts a pod that it does not select", name)
		}
	}
}
