package wireguard

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// kernelDevice outlives the node process with its peers and sessions, and the next one adopts it.
type kernelDevice struct {
	deviceConfig
	machine *netns.NS
	client  *wgctrl.Client
	index   uint32
	read    time.Time // when the peers were last read
}

func (k *kernelDevice) open() error {
	if err := k.machine.Do(func() (err error) { k.client, err = wgctrl.New(); return err }); err != nil {
		return fmt.Errorf("connecting to the kernel's WireGuard: %w", err)
	}

	link, err := findLink(k.machine, "wireguard")
	if err != nil {
		return err
	}

	if link.Flags&unix.IFF_UP == 0 { // the kernel would find the port taken only when the node raises the link
		c, err := k.machine.ListenPacket(context.Background(), "udp", fmt.Sprint(":", k.Port))
		if err != nil {
			return fmt.Errorf("checking that its port is free: %w", err)
		}
		c.Close()
	}

	return k.prepareLink(link)
}

// prepareLink keeps the sessions if the key and the port are as before.
func (k *kernelDevice) prepareLink(link rtnetlink.Link) (err error) {
	if link.Index == 0 {
		err = k.machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
			if err = c.AddWireGuard(cluster.TunnelLink); err == nil {
				link, err = c.Link(cluster.TunnelLink)
			}
			return err
		})
	}

	k.index = link.Index
	if err == nil {
		err = k.client.ConfigureDevice(cluster.TunnelLink, wgtypes.Config{
			PrivateKey: &k.key,
			ListenPort: new(int(k.Port)),
		})
	}
	if err != nil {
		return fmt.Errorf("setting up the kernel's device on UDP port %d: %w", k.Port, err)
	}

	return nil
}

func (k *kernelDevice) repair(afterError bool) (*peerTable, error) {
	const readEvery = 20 * time.Second // no event tells of another program's changes
	link, err := findLink(k.machine, "wireguard")
	if err != nil || link.Index == k.index && !afterError && time.Since(k.read) < readEvery {
		return nil, err
	}

	if err := k.prepareLink(link); err != nil {
		return nil, err
	}

	d, err := k.client.Device(cluster.TunnelLink)
	if err != nil {
		return nil, fmt.Errorf("reading the kernel's device: %w", err)
	}

	found := newPeerTable()
	for _, p := range d.Peers {
		found.peers[p.PublicKey] = peer{keepAlive: p.PersistentKeepaliveInterval}
		for _, allowed := range p.AllowedIPs {
			addr, _ := netip.AddrFromSlice(allowed.IP)
			bits, _ := allowed.Mask.Size()
			found.routes[netip.PrefixFrom(addr, bits)] = p.PublicKey
		}
	}

	k.read = time.Now()
	return &found, nil
}

// configure sends each change alone. Where wgctrl divides a request itself, it drops the settings of a peer that it
// meets again.
func (k *kernelDevice) configure(changes []wgtypes.PeerConfig) error {
	for one := range slices.Chunk(changes, 1) {
		if err := k.client.ConfigureDevice(cluster.TunnelLink, wgtypes.Config{Peers: one}); err != nil {
			return fmt.Errorf("configuring the peer %v: %w", one[0].PublicKey, err)
		}
	}
	return nil
}

func (k *kernelDevice) instance() string {
	return fmt.Sprintf("%x", hashOf(fmt.Append(nil, bootid.Read(), k.machine.ID(), k.index)))
}

func (*kernelDevice) isUserspace() bool { return false }

func (k *kernelDevice) close() (err error) {
	if k.client != nil {
		err = k.client.Close()
	}
	return errors.Join(err, k.machine.Close())
}
