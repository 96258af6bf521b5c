package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// kernelUsable is nil where nftables may be used in this process's namespace.
func kernelUsable() error { return nft.Available("") }

// listRuleHandles names every rule in a machine's kernel by the handle that it got when it was made: a rule that went
// and came back has another. In user space there are none.
func (s *story) listRuleHandles(m *machine) (string, error) {
	if m.ns == nil {
		return "", nil
	}

	f, err := os.Open(m.ns.Path())
	if err != nil {
		return "", err
	}
	defer f.Close()

	c, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: int(f.Fd())})
	if err != nil {
		return "", err
	}
	defer c.Close()

	all, err := c.Execute(netlink.Message{
		Header: netlink.Header{
			Type:  unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETRULE,
			Flags: netlink.Request | netlink.Dump,
		},
		Data: []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 0},
	})
	if err != nil {
		return "", err
	}

	var b strings.Builder
	for _, m := range all {
		ad, err := netlink.NewAttributeDecoder(m.Data[4:])
		if err != nil {
			return "", err
		}

		ad.ByteOrder = binary.BigEndian
		for ad.Next() {
			switch ad.Type() {
			case unix.NFTA_RULE_TABLE, unix.NFTA_RULE_CHAIN:
				fmt.Fprint(&b, ad.String(), " ")
			case unix.NFTA_RULE_HANDLE:
				fmt.Fprintln(&b, ad.Uint64())
			}
		}

		if err := ad.Err(); err != nil {
			return "", err
		}
	}

	return b.String(), nil
}

// runInNamespace runs this program again in a network namespace of its own. No browser could reach a port that is
// opened there, so that process inherits the dashboard's listener, if there is one.
func runInNamespace(dashboard net.Listener) (exitCode int, _ error) {
	if dashboard == nil {
		return netns.Reexec(insideEnv + "=1")
	}

	socket, err := dashboard.(*net.TCPListener).SyscallConn()
	if err != nil {
		return 0, err
	}

	// Unlike the descriptors that Go opens, a duplicate stays open in a child.
	var inherited int
	var dupErr error
	err = socket.Control(func(fd uintptr) { inherited, dupErr = unix.Dup(int(fd)) })
	if err := errors.Join(err, dupErr); err != nil {
		return 0, fmt.Errorf("passing on the dashboard's port: %w", err)
	}
	defer unix.Close(inherited)

	return netns.Reexec(insideEnv+"=1", fmt.Sprintf("%s=%d", listenerEnv, inherited))
}
