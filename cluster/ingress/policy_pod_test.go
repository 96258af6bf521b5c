package ingress_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestPoliciesNameTheGatewaysInTheLoopbackNetwork(t *testing.T) {
	scale.Gate(t)

	const (
		policy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web},
  spec: {podSelector: {}, policyTypes: [Ingress], ingress: [%s]}}`
		from = `{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %s}},
  podSelector: {matchLabels: {%s}}}]}`
	)

	usual := fmt.Sprintf(from, "ingress-nginx", "app.kubernetes.io/name: ingress-nginx")
	chosen := fmt.Sprintf(from, "edge", "app: front")

	for name, c := range map[string]struct {
		cfg    ingress.Config
		admits map[string]bool // by rule
	}{
		"by default": {ingress.Config{}, map[string]bool{"": false, usual: true, chosen: false}},
		"as chosen": {
			ingress.Config{PolicyNamespace: "edge", PolicyLabels: clusterparts.Labels{"app": "front"}},
			map[string]bool{usual: false, chosen: true},
		},
		"off": {ingress.Config{PolicyNamespace: ingress.Off}, map[string]bool{"": true}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, c.cfg, func(l *lab) {
				l.rollOut("1")
				l.apply(fmt.Sprintf(anIngress, "web", "", "nginx"))

				for rule, isAdmitted := range c.admits {
					l.apply(fmt.Sprintf(policy, rule))
					l.check(nil, l.n.WaitRevision(l.ctx, l.n.Store.Revision()))

					for _, n := range l.Nodes() {
						l.eventually(fmt.Sprintf("%q admits the gateway of %s: %v", rule, n.Name(), isAdmitted),
							func() bool {
								got := l.get(n.Name(), "http://web.test/")
								return isAdmitted && got == "200 1" || !isAdmitted && (got == "502" || got == "503")
							})
					}
				}
			})
		})
	}
}

func (l *lab) isGatewayForPolicies(node string) bool {
	row, err := l.n.Nodes.Get(l.ctx, node)
	l.check(nil, err)
	return row.Value.Status.Gateway != nil
}

// Both workers give themselves the label that selects gateways.
func TestOnlyASelectedWorkerIsAGatewayForPolicies(t *testing.T) {
	scale.Gate(t)

	simulateEdge(t, ingress.Config{}, func(l *lab) {
		l.eventually("policies know the gateway of w1", func() bool { return l.isGatewayForPolicies("w1") })
		time.Sleep(time.Second)
		if l.isGatewayForPolicies("w2") {
			l.Error("w2 has made itself a gateway")
		}

		l.label("w1", nil)
		l.eventually("w1 is no gateway", func() bool { return !l.isGatewayForPolicies("w1") })
	})
}

// The server has the only prefix, and the worker runs no pods.
func TestAGatewayWithoutAnAddressStopsNoStatuses(t *testing.T) {
	local := cluster.LocalConfig{Nodes: 1, Workers: 1, Configure: func(c *cluster.Config) {
		c.PodNetwork.Pods = []netip.Prefix{netip.MustParsePrefix("127.200.0.0/24")}
		c.PodNetwork.NodeBits = 8
		if c.Name == "w1" {
			c.Run = nil
		}
	}}

	simulateWith(t, local, ingress.Config{Workers: new(clusterparts.Selector)}, func(l *lab) {
		l.openShop("n1")
		for range 10 {
			time.Sleep(time.Second)
			if leads, isNamed := l.stats("n1").Leads, l.isGatewayForPolicies("w1"); !leads || isNamed {
				l.Fatalf("the server writes statuses: %v; policies know the worker's gateway: %v", leads, isNamed)
			}
		}
	})
}
