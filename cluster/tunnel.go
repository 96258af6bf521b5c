package cluster

import (
	"net/netip"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// TunnelLink is the name of the link of a [Tunnel].
const TunnelLink = "cpnode-tun"

// Tunnel lets an addon, such as cluster/wireguard, carry all packets between the pods of different nodes. A Tunnel
// needs [Namespaces], and excludes PodNetwork.VXLAN, Parts.WatchOnly and a second Tunnel.
//
// The addon creates [TunnelLink] in PodNetwork.NetNS, as a link for IP packets without neighbours. The node gives the
// link addresses and an MTU, brings the link up, and routes through it. The node's rules drop packets between the pods
// of different nodes on every other link, also while the node process is down. The node removes the link at
// [Node.Leave], and when the node is opened without a Tunnel.
type Tunnel struct {
	// Announcement becomes this node's NodeAttributes.Tunnel: 1 to 512 bytes of UTF-8. Required.
	Announcement string
	// Overhead is the number of bytes that the tunnel adds to a packet, 0 to 1,000. The MTU of pods is reduced by
	// Overhead, but is at least 1,280.
	Overhead int
	// Port is the tunnel's port on the machine, which no host port of a pod may take. Default: none.
	Port uint16
	// Apply configures the link to reach the given nodes. If all is set, nodes has every node with prefixes, including
	// this node, and the link may need repair. Apply is called with all at first, after an error or a panic, when this
	// node or a server has changed, and at least once a minute. Otherwise nodes has the other workers that have
	// changed, and a worker without Prefixes is gone.
	//
	// Calls are not concurrent, but a call may come during or after the addon's Close. Pods wait for Apply, so Apply
	// must not wait for the cluster. Apply may keep the nodes, but must not modify them. Required.
	Apply func(nodes []TunnelNode, all bool) error
}

// TunnelNode is a node as a [Tunnel] sees it. The node itself reports its Addrs and Announcement, so for a worker they
// may be false.
type TunnelNode struct {
	Name   string
	Worker bool
	Up     bool         // always false for another worker, whose state changes no route
	Addrs  []netip.Addr // of the node's machine, at most one per family
	// Prefixes are the node's ranges for pods. Packets for the Prefixes go to the node, and the node may send only
	// packets from the Prefixes. The Prefixes of two nodes never overlap.
	Prefixes     []netip.Prefix
	Announcement string // empty if the node has no Tunnel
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
