package netpolicy

import (
	"context"
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// ProxyFlow has the fields of service/proxy's Flow, so that [AdmitFunc] fits that package without importing it.
type ProxyFlow = struct {
	Protocol clusterparts.Protocol
	Client   netip.AddrPort
	VIP      netip.AddrPort
	Endpoint netip.AddrPort
	Service  string
	Pod      string
}

// AdmitFunc returns [Tracker.Admit] in the form that service/proxy takes. The function decides by the chosen endpoint,
// not by the VIP, as the kernel's rules do:
//
//	proxy.Config{Admit: netpolicy.AdmitFunc[proxy.Flow](tracker)}
func AdmitFunc[F ~ProxyFlow](t *Tracker) func(context.Context, F) error {
	return func(ctx context.Context, flow F) error {
		f := ProxyFlow(flow)
		return t.Admit(ctx, f.Client, f.Endpoint, f.Protocol)
	}
}
