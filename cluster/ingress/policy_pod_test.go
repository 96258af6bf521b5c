package ingress_test

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/ingress"
)

func TestPoliciesNameTheGatewaysInTheLoopbackNetwork(t *testing.T) {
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
