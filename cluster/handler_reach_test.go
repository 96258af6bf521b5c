package cluster

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// An Enforcer needs a kernel, so these nodes are not opened.
func TestPageClaimsOnlyWhatIsEnforced(t *testing.T) {
	userspace, kernel := &proxy.Config{Mode: proxy.Userspace}, &proxy.Config{Mode: proxy.NFTables}
	for _, c := range []struct {
		mode       NetworkMode
		parts      Parts
		how, quote string
	}{
		{Namespaces, Parts{Proxy: kernel, Enforcer: &netpolicy.Config{}}, "kernel", "nftables"},
		{Namespaces, Parts{Proxy: kernel, Enforcer: &netpolicy.Config{DryRun: true}}, "no", "dry run"},
		{Namespaces, Parts{Proxy: kernel}, "no", "does not enforce"},
		{Namespaces, Parts{Proxy: userspace}, "userspace", "connections to a service's address."},
		{Loopback, Parts{Proxy: userspace}, "userspace", "Running.Network and to a service's address."},
		{Loopback, Parts{}, "userspace", "connections through Running.Network."},
		{SharedAddress, Parts{Proxy: userspace}, "no", "refused"},
	} {
		n := &Node{cfg: Config{PodNetwork: PodNetwork{Mode: c.mode}}, parts: c.parts, Policy: &netpolicy.Tracker{}}
		if c.parts.Enforcer != nil {
			n.Enforcer = &netpolicy.Enforcer{}
		}
		if how, text := n.describeEnforcement(); how != c.how || !strings.Contains(text, c.quote) {
			t.Errorf("%s: got %s, %q; want %s with %q", c.mode, how, text, c.how, c.quote)
		}
	}
}
