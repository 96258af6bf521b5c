package state_test

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func annotatedClusterPolicy(key string) string {
	return fmt.Sprintf(`{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy,
metadata: {name: a, annotations: {%q: "true"}}, spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}}`, key)
}

func TestMistypedGuardOfAPolicyIsRefused(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		for _, key := range []string{
			"clusterparts.github.io/restrict-DNS", "clusterparts.github.io/restrictdns",
			"clusterparts.github.io/restricted-dns", "clusterparts.github.io/dns-restrict",
			"clusterparts.io/restrict-dns", "clusterpart.github.io/restrict-dns", "restrict-dns",
			"clusterparts.github.io/limit",
		} {
			_, _, err := l.Apply(l.ctx, []byte(annotatedClusterPolicy(key)))
			l.expectRefused(err, "metadata.annotations["+key+"]")
		}

		for _, key := range []string{"example.com/restrict-dns", "limits", "clusterparts.github.io/owner"} {
			l.apply(annotatedClusterPolicy(key))
		}

		for _, key := range []string{netpolicy.AnnotationRestrictDNS, "clusterparts.github.io/Limits"} {
			_, err := l.Policies.Put(l.ctx, "default/a", netpolicy.NetworkPolicy{
				Annotations: map[string]string{key: "true"},
				PodSelector: &clusterparts.Selector{},
			})
			l.expectRefused(err, "metadata.annotations["+key+"]")
		}
	})
}

func TestStoredPolicyWithAMistypedGuardStaysValid(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		const key = "clusterparts.github.io/restrictdns"
		admit := l.ClusterPolicies.Admit
		l.apply(annotatedClusterPolicy("note"))
		row, err := l.ClusterPolicies.Get(l.ctx, "a")
		l.check(nil, err)

		p := row.Value
		p.Annotations = map[string]string{key: "true"}
		l.ClusterPolicies.Admit = nil // as an earlier release
		l.check(l.ClusterPolicies.Put(l.ctx, "a", p))
		l.ClusterPolicies.Admit = admit

		l.check(nil, p.Validate())
		l.check(l.ClusterPolicies.Put(l.ctx, "a", p))
		l.apply(annotatedClusterPolicy(key))

		p.Priority++
		_, err = l.ClusterPolicies.Put(l.ctx, "a", p)
		l.expectRefused(err, "metadata.annotations["+key+"]")
	})
}
