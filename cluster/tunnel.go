package cluster

import (
	"net/netip"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/cluster/internal/podnet"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// TunnelLink is the name of the link of a [Tunnel].
const TunnelLink = podnet.CarrierLink

// Tunnel is how an addon, such as that of the module cluster/wireguard, carries all packets between the pods of
// different nodes. It needs [Namespaces], and excludes PodNetwork.VXLAN, Parts.WatchOnly and a second Tunnel.
//
// The addon makes [TunnelLink] in PodNetwork.NetNS, a link for IP packets without neighbours. The node gives it
// addresses and an MTU, raises it, and routes through it. Its rules drop such packets on every other link, also while
// the node process is down. The node removes the link at [Node.Leave], and when it is opened without a Tunnel.
type Tunnel struct {
	// Announcement becomes this node's NodeAttributes.Tunnel: 1 to 512 bytes of UTF-8. Required.
	Announcement string
	// Overhead is the number of bytes that the tunnel adds to a packet, 0 to 1,000. Pods get an MTU that is less by
	// that, but at least 1,280.
	Overhead int
	// Port is the tunnel's port on the machine, which no host port of a pod may take. Default: none.
	Port uint16
	// Apply makes the link lead to the nodes. With all, they are all that have prefixes, this one too, and the link may
	// need repair: that is so at first, after an error or a panic, when this node or a server has changed, and at least
	// once a minute. Otherwise they are the other workers that have changed, and one without Prefixes is gone.
	//
	// Calls are not concurrent, but one may come during or after the addon's Close. Pods wait for it, so it must not
	// wait for the cluster. It may keep the nodes, but not change them. Required.
	Apply func(nodes []TunnelNode, all bool) error
}

// TunnelNode is a node as a [Tunnel] sees it. Addrs and Announcement are its own claims, which for a worker may be
// false.
type TunnelNode struct {
	Name   string
	Worker bool
	Up     bool         // always false for another worker, whose state changes no route
	Addrs  []netip.Addr // of its machine, at most one per family
	// Packets for these go to it, and only those from these may come from it; no two nodes share any.
	Prefixes     []netip.Prefix
	Announcement string // empty if it has no Tunnel
}

// attachTunnel does nothing for nil.
func (w *wiring) attachTunnel(addon string, given *Tunnel) error {
	if given == nil {
		return nil
	}

	t, errs := *given, validation.FieldErrors{Object: "cluster.Attachment of " + addon}
	if t.Announcement == "" || len(t.Announcement) > 512 || !utf8.ValidString(t.Announcement) {
		errs.Add("Tunnel.Announcement", "must be 1 to 512 bytes of UTF-8")
	}
	if t.Overhead < 0 || t.Overhead > 1000 {
		errs.Addf("Tunnel.Overhead", "is %d; must be 0 to 1000", t.Overhead)
	}
	if t.Apply == nil {
		errs.Add("Tunnel.Apply", "is required")
	}

	switch network := w.cfg.PodNetwork; {
	case w.network == nil || network.Mode != Namespaces:
		errs.Add("Tunnel", "needs a pod network whose Mode is Namespaces")
	case network.VXLAN.Mode != "" || w.parts.WatchOnly:
		errs.Add("Tunnel", "excludes PodNetwork.VXLAN and Parts.WatchOnly")
	case w.network.Announcement() != "":
		errs.Add("Tunnel", "is set in an earlier addon too")
	}

	if err := errs.Err(); err != nil {
		return err
	}

	apply := func(nodes []podnet.CarriedNode, all bool) error {
		public := make([]TunnelNode, len(nodes))
		for i, node := range nodes {
			public[i] = TunnelNode(node)
		}
		return retry.CatchPanic(func() error { return t.Apply(public, all) })
	}

	w.network.UseCarrier(podnet.Carrier{
		Announcement: t.Announcement,
		Overhead:     uint32(t.Overhead),
		Port:         t.Port,
		Apply:        apply,
	})

	return nil
}
