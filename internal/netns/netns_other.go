//go:build !linux

package netns

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// NS is a network namespace, which only Linux has.
type NS struct{}

func New() (*NS, error)                                        { return nil, errors.ErrUnsupported }
func Self() (*NS, error)                                       { return nil, errors.ErrUnsupported }
func Open(path string) (*NS, error)                            { return nil, errors.ErrUnsupported }
func Permitted() error                                         { return errors.ErrUnsupported }
func Reexec(env ...string) (int, error)                        { return 0, errors.ErrUnsupported }
func Loopback() error                                          { return errors.ErrUnsupported }
func Veth(a *NS, aName string, b *NS, bName string) error      { return errors.ErrUnsupported }
func (ns *NS) Close() error                                    { return errors.ErrUnsupported }
func (ns *NS) ID() uint64                                      { return 0 }
func (ns *NS) Path() string                                    { return "" }
func (ns *NS) Do(f func() error) error                         { return errors.ErrUnsupported }
func (ns *NS) Sysctl(name, value string) error                 { return errors.ErrUnsupported }
func (ns *NS) Bridge(name string, ports ...string) error       { return errors.ErrUnsupported }
func (ns *NS) Enslave(port, bridge string) error               { return errors.ErrUnsupported }
func (ns *NS) Up(name string) error                            { return errors.ErrUnsupported }
func (ns *NS) Down(name string) error                          { return errors.ErrUnsupported }
func (ns *NS) RemoveLink(name string) error                    { return errors.ErrUnsupported }
func (ns *NS) AddAddr(name string, p netip.Prefix) error       { return errors.ErrUnsupported }
func (ns *NS) RemoveAddr(name string, p netip.Prefix) error    { return errors.ErrUnsupported }
func (ns *NS) AddRoute(dst netip.Prefix, via netip.Addr) error { return errors.ErrUnsupported }
func (ns *NS) AddRouteDev(dst netip.Prefix, name string) error { return errors.ErrUnsupported }
func (ns *NS) Sockets() ([]string, error)                      { return nil, errors.ErrUnsupported }
func (ns *NS) Listen(context.Context, string, string) (net.Listener, error) {
	return nil, errors.ErrUnsupported
}
func (ns *NS) ListenPacket(context.Context, string, string) (net.PacketConn, error) {
	return nil, errors.ErrUnsupported
}
func (ns *NS) DialContext(context.Context, string, string) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}
