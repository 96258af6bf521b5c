package box

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// Interface is the name of each host's end of its cable.
const Interface = "eth0"

const bridge = "switch"

// Switch is one link, which no packet leaves. The root of a user namespace can make a Switch. Its methods are not safe
// for concurrent use.
type Switch struct {
	net     *netns.NS
	closers []func() error
}

// NewSwitch returns a switch without hosts.
func NewSwitch() (*Switch, error) {
	net, err := netns.New()
	if err != nil {
		return nil, fmt.Errorf("no network namespace can be made: %w", err)
	}

	if err := net.Bridge(bridge); err != nil {
		return nil, errors.Join(err, net.Close())
	}

	return &Switch{net: net}, nil
}

// Plug returns a new network namespace with an address on the switch, and no other route. The namespace lasts until
// the switch is closed. The name has at most 15 characters, and is unique among the hosts that are plugged in.
func (s *Switch) Plug(name string, addr netip.Prefix) (*netns.NS, error) {
	host, err := netns.New()
	if err != nil {
		return nil, fmt.Errorf("box: making the network namespace of %s: %w", name, err)
	}
	s.closers = append(s.closers, host.Close)

	if err := s.connect(name, host, addr); err != nil {
		return nil, fmt.Errorf("box: plugging in %s: %w", name, err)
	}

	return host, nil
}

func (s *Switch) connect(name string, host *netns.NS, addr netip.Prefix) error {
	if err := netns.Veth(s.net, name, host, Interface); err != nil {
		return err
	}
	if err := s.net.Enslave(name, bridge); err != nil {
		return err
	}

	return host.AddAddr(Interface, addr)
}

// Unplug removes a host's cable. Another host can then have its name and address.
func (s *Switch) Unplug(name string) error { return s.net.RemoveLink(name) }

// Close ends all machines on the switch, and closes all network namespaces.
func (s *Switch) Close() error {
	var errs []error
	for _, closeOne := range slices.Backward(s.closers) { // a box before its network
		errs = append(errs, closeOne())
	}
	s.closers = nil

	return errors.Join(append(errs, s.net.Close())...)
}
