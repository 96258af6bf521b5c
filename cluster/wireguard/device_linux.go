package wireguard

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/mdlayher/genetlink"
	"golang.org/x/sys/unix"
)

func openDevice(cfg deviceConfig) (d device, err error) {
	var machine *netns.NS
	if cfg.netNS == "" {
		machine, err = netns.Self()
	} else {
		machine, err = netns.Open(cfg.netNS)
	}

	if err != nil {
		return nil, fmt.Errorf("opening the node's network namespace: %w", err)
	}

	if !cfg.Userspace && machine.Do(findKernelModule) == nil {
		k := &kernelDevice{deviceConfig: cfg, machine: machine}
		d, err = k, k.open()
	} else {
		u := &userspaceDevice{deviceConfig: cfg, machine: machine}
		d, err = u, u.open()
	}

	if err != nil {
		return nil, errors.Join(err, d.close())
	}

	return d, nil
}

// findKernelModule also has the kernel load it.
func findKernelModule() error {
	c, err := genetlink.Dial(nil)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.GetFamily(unix.WG_GENL_NAME)
	return err
}

// findLink returns the zero value if the link is missing. It removes one of another kind, which an earlier start has
// left.
func findLink(machine *netns.NS, kind string) (link rtnetlink.Link, err error) {
	err = machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		const attributeHeader = 4 // IFLA_INFO_KIND comes first
		link, err = c.Link(cluster.TunnelLink)
		if err == nil && !bytes.HasPrefix(link.Info[min(attributeHeader, len(link.Info)):], []byte(kind+"\x00")) {
			link, err = rtnetlink.Link{}, c.DeleteLink(cluster.TunnelLink)
		}
		return err
	})

	if errors.Is(err, unix.ENODEV) {
		return rtnetlink.Link{}, nil
	} else if err != nil {
		return link, fmt.Errorf("finding the link %s: %w", cluster.TunnelLink, err)
	}

	return link, nil
}
