package discovery

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func TestKernelsTemporaryAddressIsNotOffered(t *testing.T) {
	n := nstest.New(t)
	host, lasting := n.Host("a"), netip.MustParseAddr("fd00::1")
	n.Link(host, n.Host("wire"), "10.0.0.1/24", "10.0.0.2/24")
	host.SetSysctl("net.ipv6.conf.wire.use_tempaddr", "2")

	err := host.WithNetlink(func(h *netlink.Handle) error {
		link, err := h.LinkByName("wire")
		if err != nil {
			return err
		}
		addr, _ := netlink.ParseAddr(lasting.String() + "/64")
		addr.Flags = unix.IFA_F_MANAGETEMPADDR | unix.IFA_F_NODAD
		return h.AddrAdd(link, addr)
	})

	if err != nil {
		t.Fatal(err)
	}

	var replacements Replacements
	var offered []netip.Addr
	for end := time.Now().Add(time.Minute); len(replacements) == 0; time.Sleep(10 * time.Millisecond) {
		err := host.Do(func() error {
			replacements = ReadReplacements()
			offered = OtherFamilyAddrs(netip.MustParseAddr("10.0.0.1"))
			return nil
		})
		if err != nil || time.Now().After(end) {
			t.Fatalf("no temporary address is found: %v", err)
		}
	}

	if !slices.Equal(offered, []netip.Addr{lasting}) {
		t.Errorf("%v is offered; the replacements are %v", offered, replacements)
	}
}
