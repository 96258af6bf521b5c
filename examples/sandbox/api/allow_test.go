package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/sandbox/api"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func TestOnlyItsOwnNodeHoldsUpAnAllowList(t *testing.T) {
	withWorkers(t, 2, func(f *fixture) {
		const list = "sandboxes/a/allow"

		c := f.alice
		own := decode[api.Status](c.do("PUT sandboxes/a", fromPool)).Node
		f.nodes.Partition(map[string]string{"w1": "w2", "w2": "w1"}[own])

		began := time.Now()
		c.do("PUT "+list, `{"allow": []}`)
		c.do("PUT "+list, `{"allow": ["*"]}`)
		if took := time.Since(began); took > time.Second {
			f.Errorf("beside a silent node, the changes took %v", took)
		}

		for _, body := range []string{`{}`, `{"allow": ["*", "*"]}`, `{"allow": ["a b"]}`} {
			c.expect("PUT "+list, body, 400, "allow")
		}

		f.nodes.Partition(own)
		c.expect("PUT "+list, `{"allow": []}`, 503, "unreachable")
		c.expect("GET "+list, "", 200, `["*"]`)
	})
}

func TestDenyListCutsOnlyIntoTheWholeInternet(t *testing.T) {
	withService(t, func(f *fixture) {
		must(f.node.Policies.Put(f.Context(), "sandboxes/deny", netpolicy.NetworkPolicy{
			PodSelector: new(clusterparts.Selector), Types: []netpolicy.Direction{netpolicy.Egress},
		}))

		for deny, reaches := range map[string]map[string]bool{
			"192.0.2.0/24": {"192.0.2.1:80": true, "192.0.2.2:80": false, "203.0.113.1:80": true},
			"0.0.0.0/0":    {"192.0.2.1:80": true, "203.0.113.1:80": false, "[2001:db8::1]:80": false},
		} {
			box, _ := f.openAllPorts(`, "network": {"allowOut": ["192.0.2.1"], "denyOut": ["` + deny + `"]}`)

			from := netip.AddrPortFrom(f.expectPods(1)[0].Status.Addrs[0], 0)
			for to, want := range reaches {
				err := f.node.Policy.Admit(f.Context(), from, netip.MustParseAddrPort(to), clusterparts.TCP)
				if (err == nil) != want {
					f.Errorf("with %s denied, %s gives %v", deny, to, err)
				}
			}

			f.alice.do("DELETE sandboxes/"+box.id, "")
		}
	})
}

func TestAllowListWarnsOfClosedNetworks(t *testing.T) {
	withService(t, func(f *fixture) {
		// Isolate needs a real network, so the test writes a part of its fence.
		closed := []netpolicy.ClusterPeer{{Networks: api.PrivateNetworks()}}
		must(f.node.ClusterPolicies.Put(f.Context(), "sandboxes", netpolicy.ClusterPolicy{
			Tier:    netpolicy.Admin,
			Subject: netpolicy.ClusterPeer{Namespaces: new(clusterparts.Selector)},
			Egress:  []netpolicy.ClusterRule{{Action: netpolicy.Deny, Peers: closed}},
		}))
		f.alice.do("PUT sandboxes/a", fromPool)

		f.alice.expect("PUT sandboxes/a/allow", `{"allow": ["10.0.0.254/32", "10.0.0.0/7", "fc00::/7", "*"]}`,
			200, `closed to all sandboxes: 10.0.0.254/32, fc00::/7"`)
		f.alice.expect("PUT sandboxes/a/allow", `{"allow": ["0.0.0.0/0"]}`, 200, `{"allow":["0.0.0.0/0"]}`)
	})
}

func TestAllowListThatWouldRestrictNothingIsRejected(t *testing.T) {
	withE2B(t, func(f *e2bFixture) {
		update := "PUT " + f.alice.create(fromBase).path + "/network"

		for _, lists := range []string{
			`{"allowOut": ["api.example.test"]}`,
			`{"allowOut": ["*.example.test"], "denyOut": ["192.0.2.0/24"]}`,
			`{"allowOut": ["192.0.2.1", "api.example.test"], "denyOut": ["192.0.2.0/24"]}`,
			`{"allowOut": ["api.example.test"], "denyOut": ["::/0"]}`,
			`{"allowOut": ["192.0.2.1", "2001:db8::/32"]}`,
			`{"allowOut": ["192.0.2.1"], "denyOut": ["203.0.113.0/24"]}`,
		} {
			f.alice.expect("POST /v2/sandboxes", `{"templateID": "base", "network": `+lists+`}`, 400, "ALL_TRAFFIC")
			f.alice.expect(update, lists, 400, "ALL_TRAFFIC")
		}

		for _, lists := range []string{
			`{"allowOut": ["api.example.test"], "denyOut": ["0.0.0.0/0"]}`,
			`{"allowOut": ["api.example.test"], "allow_internet_access": false}`,
			`{"allowOut": ["192.0.2.1"], "denyOut": ["192.0.2.0/24"]}`,
			`{"allowOut": ["0.0.0.0/0"]}`,
			`{"allowOut": [], "denyOut": []}`,
			`{}`,
		} {
			f.alice.expect(update, lists, 204, "")
		}
	})
}
