package scenarios

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/worker/workerapi"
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

		must(server.Store.Put(r.ctx, schema.ClusterPolicies+policy.Name, must(json.Marshal(policy))(t)))(t)
		var worker heartbeat.Registration
		worker.Attributes.Addrs = []netip.Addr{r.Node("w1").Addr().Addr()}
		if _, err := workerapi.Register.Call(r.ctx, r.link.Call, worker); err == nil ||
			!strings.Contains(err.Error(), "cannot restrict DNS") {
			t.Errorf("a worker of an earlier version gets %v", err)
		}

		worker.RestrictsDNS = true
		must(workerapi.Register.Call(r.ctx, r.link.Call, worker))(t)
		must(server.Store.Delete(r.ctx, schema.ClusterPolicies+policy.Name))(t)
	})
}
