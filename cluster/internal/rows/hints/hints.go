// Package hints is what a server tells package doctor about the network, before the asking machine has joined. Anybody
// may ask, so a hint is no secret, and nobody can verify the answer.
package hints

import (
	"net/http"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/state"
)

// Query is the query of a request for /livez that asks for the hints.
const Query = "network"

const (
	tunnelHeader = "Clusterparts-Tunnel"
	clientHeader = "Clusterparts-Client"
)

// Tunnel says what carries the packets of pods between nodes.
type Tunnel string

// The tunnels.
const (
	NoTunnel  Tunnel = "none"
	VXLAN     Tunnel = "VXLAN"
	WireGuard Tunnel = "WireGuard" // or another addon in its place
)

// TunnelOf returns the tunnel of a node.
func TunnelOf(hasAddon bool, vxlan state.VXLAN) Tunnel {
	switch {
	case hasAddon:
		return WireGuard
	case vxlan.Mode != "":
		return VXLAN
	}
	return NoTunnel
}

// Network has the hints. A field is zero if the server has not told it, as no server of v0.4.0 does.
type Network struct {
	Tunnel Tunnel     // the server's
	Client netip.Addr // from which the server has got the request
}

// AddTo puts the hints into the header of a response.
func (n Network) AddTo(header http.Header) {
	header.Set(tunnelHeader, string(n.Tunnel))
	header.Set(clientHeader, n.Client.String())
}

// Read leaves out what it does not understand.
func Read(header http.Header) (n Network) {
	if tunnel := Tunnel(header.Get(tunnelHeader)); slices.Contains([]Tunnel{NoTunnel, VXLAN, WireGuard}, tunnel) {
		n.Tunnel = tunnel
	}

	client, _ := netip.ParseAddr(header.Get(clientHeader))
	n.Client = client.Unmap().WithZone("")
	return n
}
