package nstest

import (
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// WithNetlink calls f with a handle in the host's namespace. Its library shares no code with the one that the product
// uses.
func (h *Host) WithNetlink(f func(*netlink.Handle) error) error {
	return h.Do(func() error {
		handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return err
		}
		defer handle.Close()
		return f(handle)
	})
}
