package page

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// An Enforcer needs a kernel, so this one is not opened.
func TestPageClaimsOnlyWhatIsEnforced(t *testing.T) {
	enforcer := &netpolicy.Enforcer{}
	for _, c := range []struct {
		mode       state.NetworkMode
		from       Sources
		how, quote string
	}{
		{state.Namespaces, Sources{Enforcer: enforcer}, "kernel", "nftables"},
		{state.Namespaces, Sources{Enforcer: enforcer, DryRun: true}, "no", "dry run"},
		{state.Namespaces, Sources{}, "no", "does not enforce"},
		{state.Namespaces, Sources{ProxyChecks: true}, "userspace", "connections to a service's address."},
		{state.Loopback, Sources{ProxyChecks: true}, "userspace", "Running.Network and to a service's address."},
		{state.Loopback, Sources{}, "userspace", "connections through Running.Network."},
		{state.SharedAddress, Sources{ProxyChecks: true}, "no", "refused"},
	} {
		n := &sources{Sources: c.from}
		n.Network.Mode, n.Policy = c.mode, &netpolicy.Tracker{}
		if how, text := n.describeEnforcement(); how != c.how || !strings.Contains(text, c.quote) {
			t.Errorf("%s: got %s, %q; want %s with %q", c.mode, how, text, c.how, c.quote)
		}
	}
}
