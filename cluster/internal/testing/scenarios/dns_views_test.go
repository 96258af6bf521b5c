package scenarios

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func TestRestrictionOfDNSThatCannotHoldRefuses(t *testing.T) {
	withRogue(t, func(r *rogue) {
		server := r.Node("n1")
		policy := netpolicy.ClusterPolicy{
			Name:        "sandbox",
			Tier:        netpolicy.Admin,
			Subject:     netpolicy.ClusterPeer{Namespaces: new(clusterparts.Selector)},
			RestrictDNS: true,
		}

		_, err := server.ClusterPolicies.Put(r.ctx, policy.Name, policy)
		if err == nil || !strings.Contains(err.Error(), "without the network mode Namespaces") {
			t.Errorf("in the loopback network: %v", err)
		}
	})
}
