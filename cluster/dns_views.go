package cluster

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/dns"
)

// restrictViews returns a dns.Config.View that enforces netpolicy.ClusterPolicy.RestrictDNS. The result narrows the
// application's own views, which may be nil.
func (w *wiring) restrictViews(own func(netip.Addr) *dns.View) func(netip.Addr) *dns.View {
	services := ".svc." + w.Zone.Origins()[0]
	return func(client netip.Addr) *dns.View {
		var wide *dns.View
		if own != nil {
			wide = own(client)
		}

		names := w.Policy.Names(client, w.cfg.PodNetwork.Pods)
		if names == nil {
			return wide
		}
		if wide == nil {
			wide = &dns.View{}
		}

		return &dns.View{
			Namespaces: wide.Namespaces,
			Shows: func(namespace string) bool {
				// The wildcard is for services without pods, such as default/kubernetes.
				isAllowed := names.AllowsNamespace(namespace) || names.Allows("*."+namespace+services)
				return isAllowed && (wide.Shows == nil || wide.Shows(namespace))
			},
			Forwards: func(name string) bool {
				return names.Allows(name) && (wide.Forwards == nil || wide.Forwards(name))
			},
		}
	}
}
