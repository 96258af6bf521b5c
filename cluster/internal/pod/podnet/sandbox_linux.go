package podnet

import (
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// PrepareForSandbox readies the network namespace of a pod for a runtime with a network stack of its own, such as
// gVisor. Such a runtime takes the pod's addresses off the interface, and does not give them back when its container
// ends. Its stack would also ask for the gateway's hardware address, which nobody answers.
func PrepareForSandbox(path string, addrs []netip.Addr) error {
	ns, err := netns.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()

	return ns.WithRouteSocket(func(c *rtnetlink.Conn) error {
		if err := configurePodInterface(c, addrs); err != nil {
			return fmt.Errorf("setting up %s: %w", podInterface, err)
		}

		link, err := c.Link(podInterface)
		if err != nil {
			return err
		}

		for _, addr := range addrs {
			if err := c.ReplaceNeighbour(link.Index, podGateway(addr), podHardwareAddr(addrs)); err != nil {
				return fmt.Errorf("adding the gateway as a neighbour: %w", err)
			}
		}

		return nil
	})
}
