package apiserver

import (
	"net/http"
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/hints"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serveLivenessWithHints also answers package doctor, once the node has its row.
func (w *wiring) serveLivenessWithHints(out http.ResponseWriter, r *http.Request, q *kube.Request) error {
	if r.URL.RawQuery != hints.Query || !w.node.Store.Stats().Synced {
		return serveLiveness(out, r, q)
	}

	if row, err := w.node.Nodes.Get(r.Context(), w.node.Name(), raftstore.Local()); err == nil {
		client, _ := netip.ParseAddrPort(r.RemoteAddr) // a listener may have no IP addresses
		tunnel := hints.TunnelOf(row.Value.Status.Tunnel != "", row.Value.Status.VXLAN)
		hints.Network{Tunnel: tunnel, Client: client.Addr()}.AddTo(out.Header())
	}

	return serveLiveness(out, r, q)
}
