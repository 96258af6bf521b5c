package box

import (
	"errors"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// Machine is a box on a switch.
type Machine struct {
	*Box
	Name string // also its host name
	Addr netip.Addr
	Net  *netns.NS

	lan *Switch
}

// Boot plugs in a host as [Switch.Plug] does, and opens a box on it. After [Machine.CutPower], Boot with the same
// arguments is a reboot.
func (s *Switch) Boot(name string, addr netip.Prefix) (*Machine, error) {
	net, err := s.Plug(name, addr)
	if err != nil {
		return nil, err
	}

	b, err := Open(name, net)
	if err != nil {
		return nil, err
	}
	s.closers = append(s.closers, b.Close)

	return &Machine{Box: b, Name: name, Addr: addr.Addr(), Net: net, lan: s}, nil
}

// CutPower ends the machine without a last packet. Call CutPower at most once.
func (m *Machine) CutPower() error {
	unplugged := m.lan.Unplug(m.Name)
	closed := m.Close()
	return errors.Join(unplugged, closed)
}
