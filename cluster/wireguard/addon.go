package wireguard

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/internal/validation"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Config configures the addon on one node.
type Config struct {
	// Port is the UDP port to listen on, at all addresses of the machine. Default 51820.
	Port uint16
	// Endpoint is where the other nodes reach that port, if a router forwards it: a unicast address outside the pod
	// network, with a port. Default: the node's addresses with Port.
	Endpoint netip.AddrPort
	// Site names a network whose nodes all reach each other's endpoints: at most 63 lower-case letters, digits, '-' and
	// '.'. The workers of one site exchange packets directly, also while no server is up. Default: a server relays
	// between this worker and all others.
	Site string
	// Userspace chooses wireguard-go, whose traffic stops with the node process. Default: only if the kernel has no
	// WireGuard.
	Userspace bool
}

// Stats is in cluster.Stats.Addons under "wireguard".
type Stats struct {
	Userspace bool // the device is wireguard-go
	Peers     int  // the nodes with which this one exchanges packets directly
	Refused   int  // the nodes that have no key, or have not proved it; their pods cannot be reached
}

// overhead is that over IPv6. The family may differ between the two legs of a relayed packet, and change when a worker
// moves.
const overhead = 80

// DefaultPort is the default of Config.Port.
const DefaultPort = 51820

// Validate checks what does not depend on the node's pod network, and returns joined *clusterparts.FieldErrors.
func (c Config) Validate() error { return c.defaultAndValidate(cluster.PodNetwork{}) }

func (c *Config) defaultAndValidate(network cluster.PodNetwork) error {
	errs := validation.FieldErrors{Object: "wireguard.Config"}
	c.Port = cmp.Or(c.Port, DefaultPort)
	if c.Endpoint != (netip.AddrPort{}) && !isEndpoint(c.Endpoint, network) {
		errs.Addf("Endpoint", "is %v; must be a unicast address outside the pod network, with a port", c.Endpoint)
	}
	if len(c.Site) > 63 || strings.Trim(c.Site, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "" {
		errs.Addf("Site", "is %.70q; must be at most 63 lower-case letters, digits, '-' and '.'", c.Site)
	}
	return errs.Err()
}

// isEndpoint refuses the pod network, where a packet would come back into the tunnel.
func isEndpoint(at netip.AddrPort, network cluster.PodNetwork) bool {
	addr := at.Addr()
	covers := func(p netip.Prefix) bool { return p.Contains(addr) }
	return at.Port() != 0 && addr.IsGlobalUnicast() && addr == addr.Unmap().WithZone("") &&
		!slices.ContainsFunc(network.Pods, covers) && !slices.ContainsFunc(network.Services, covers)
}

// Addon returns the addon "wireguard". Several nodes may share the returned value. A node keeps its secret in
// Dir/wireguard.key, and makes a new secret if the file is missing.
//
// The errors of cluster.Open are then joined *clusterparts.FieldErrors for cfg and for a node that cannot have a
// [cluster.Tunnel], and the system's errors if the port is taken, or if the machine has neither WireGuard nor
// /dev/net/tun.
func Addon(cfg Config) cluster.Addon {
	return cluster.Addon{Name: "wireguard", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		cfg, node := cfg, n.Config()
		if err := cfg.defaultAndValidate(node.PodNetwork); err != nil {
			return cluster.Attachment{}, err
		}

		if node.PodNetwork.Mode != cluster.Namespaces || node.PodNetwork.VXLAN.Mode != "" {
			// Before the machine is touched.
			return cluster.Attachment{}, &clusterparts.FieldError{
				Object: "cluster.Config",
				Path:   "PodNetwork",
				Reason: "must have the Mode Namespaces, and no VXLAN",
			}
		}

		attachment, err := attach(cfg, node)
		if err != nil {
			err = fmt.Errorf("wireguard: %w", err)
		}

		return attachment, err
	}}
}

func attach(cfg Config, node cluster.Config) (cluster.Attachment, error) {
	if err := os.MkdirAll(node.Dir, 0o755); err != nil {
		return cluster.Attachment{}, err
	}

	secret, err := keyring.LoadSeed(filepath.Join(node.Dir, "wireguard.key"))
	if err != nil {
		return cluster.Attachment{}, fmt.Errorf("loading the node's key: %w", err)
	}

	id, log := newIdentity(secret, node.Name), node.Logger.With("addon", "wireguard")
	d, err := openDevice(deviceConfig{cfg, node.PodNetwork.NetNS, id.privateKey(), log})
	if err != nil {
		return cluster.Attachment{}, err
	}

	a := &addon{device: d, mesh: newMesh(node.Name, cfg.Site, node.PodNetwork, log)}
	text := id.announce(announcement{Port: cfg.Port, Endpoint: cfg.Endpoint, Site: cfg.Site, Device: d.instance()})
	tunnel := &cluster.Tunnel{Announcement: text, Overhead: overhead, Port: cfg.Port, Apply: a.apply}
	return cluster.Attachment{Tunnel: tunnel, Stats: a.stats, Close: a.close}, nil
}

type deviceConfig struct {
	Config
	netNS string
	key   wgtypes.Key
	log   *slog.Logger
}

// device is cluster.TunnelLink with a WireGuard behind it.
type device interface {
	// repair makes the link again if it is gone. It returns the peers if they may not be as they were configured, and
	// else nil.
	repair(afterError bool) (*peerTable, error)
	configure([]wgtypes.PeerConfig) error
	// instance differs from that of the node's last start if the sessions have not survived.
	instance() string
	isUserspace() bool
	// close leaves the link, so that the routes through it stay.
	close() error
}

type addon struct {
	mu     sync.Mutex // held across changes of the device, which must not be closed meanwhile
	device device
	mesh   *mesh
	failed bool
	closed bool
}

func (a *addon) apply(nodes []cluster.TunnelNode, all bool) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.closed {
		return nil
	}

	var found *peerTable
	if all {
		found, err = a.device.repair(a.failed)
	}
	if found != nil {
		a.mesh.adopt(*found)
	}

	if err == nil {
		if changes := a.mesh.update(nodes, all); len(changes) > 0 {
			err = a.device.configure(changes)
		}
	}

	a.failed = err != nil
	if a.failed {
		clear(a.mesh.have.peers) // their endpoints may not have been set
		return fmt.Errorf("wireguard: %w", err)
	}

	return nil
}

func (a *addon) stats() any {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := Stats{Userspace: a.device.isUserspace(), Peers: len(a.mesh.have.peers)}
	for _, m := range a.mesh.members {
		if !m.proved {
			s.Refused++
		}
	}
	return s
}

func (a *addon) close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	return a.device.close()
}
