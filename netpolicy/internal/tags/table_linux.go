package tags

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Table is a static nftables table of the family bridge. It is not safe for concurrent use.
type Table struct {
	conn          *nftables.Conn
	socket        *netlink.Conn // of conn
	table         *nftables.Table
	chain         *nftables.Chain
	removeOnClose bool

	wasInstalled, wasRemoved bool // by the last Sync that succeeded
}

// Open opens a socket in the namespace at a path, or in that of the calling thread. Open changes no rules.
func Open(netns, name string, removeOnClose bool) (*Table, error) {
	var fd int
	if netns != "" {
		f, err := os.Open(netns)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		fd = int(f.Fd())
	}

	t := &Table{table: &nftables.Table{Family: nftables.TableFamilyBridge, Name: name}, removeOnClose: removeOnClose}

	// By the forward hook, a bridge that filters VLANs may have removed the first tag.
	const priorityFilter = -200 // of the family bridge; br_netfilter has 0
	t.chain = &nftables.Chain{
		Table: t.table, Name: "prerouting", Type: nftables.ChainTypeFilter,
		Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityRef(priorityFilter),
	}

	var err error
	t.conn, err = nftables.New(nftables.AsLasting(), nftables.WithNetNSFd(fd),
		nftables.WithSockOptions(func(socket *netlink.Conn) error { t.socket = socket; return nil }))
	if err != nil {
		return nil, err
	}

	return t, nil
}

// Close closes the socket, after removing the table if Open was told to.
func (t *Table) Close() (err error) {
	if t.removeOnClose {
		_, err = t.Sync(false)
	}
	return errors.Join(err, t.socket.Close())
}

// Sync installs or removes the table, and reports whether it has undone a change by another program. Once the table is
// known to be absent, not wanting it costs nothing.
func (t *Table) Sync(isWanted bool) (repaired bool, err error) {
	if !isWanted && t.wasRemoved {
		return false, nil
	}

	t.wasRemoved = false
	changed, err := t.write(isWanted)
	if err != nil {
		t.discardAnswers()
		return false, fmt.Errorf("updating table bridge %s: %w", t.table.Name, err)
	}

	repaired = changed && isWanted && t.wasInstalled
	t.wasInstalled, t.wasRemoved = isWanted, !isWanted
	return repaired, nil
}

func (t *Table) write(isWanted bool) (changed bool, _ error) {
	// The library waits for an answer to each message, but a batch that is rejected as a whole gets only one.
	if err := t.socket.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return false, err
	}

	found, err := t.conn.ListTableOfFamily(t.table.Name, t.table.Family)
	exists := err == nil
	if !exists && !errors.Is(err, unix.ENOENT) {
		return false, err
	}

	if isWanted && exists && found.Flags == 0 { // a dormant table has a flag
		have, err := t.conn.GetRules(t.table, t.chain)
		isSame := func(r *nftables.Rule, want []expr.Any) bool { return reflect.DeepEqual(r.Exprs, want) }
		if err == nil && slices.EqualFunc(have, dropRules(), isSame) {
			return false, nil
		}
	}

	if exists {
		t.conn.DelTable(t.table)
	}
	if isWanted {
		t.conn.AddTable(t.table)
		t.conn.AddChain(t.chain)
		for _, exprs := range dropRules() {
			t.conn.AddRule(&nftables.Rule{Table: t.table, Chain: t.chain, Exprs: exprs})
		}
	}

	return exists || isWanted, t.conn.Flush()
}

// discardAnswers empties the socket after an error, or the next request would take what is left for its answer.
func (t *Table) discardAnswers() {
	raw, err := t.socket.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) { // fails only after Close
		for err == nil {
			_, _, err = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_DONTWAIT)
		}
	})
}

// dropRules returns the rules of the chain. They do not use "meta protocol", which skips a second tag in some kernels.
func dropRules() (rules [][]expr.Any) {
	const (
		header        = expr.PayloadBaseLLHeader
		payload       = expr.PayloadBaseNetworkHeader // begins with the ID of a second tag
		typeMask      = 0xffff
		idMask        = 0x0fff
		firstType     = 12
		firstID       = 14
		secondType    = 16
		dot1Q, dot1AD = unix.ETH_P_8021Q, unix.ETH_P_8021AD
	)

	drop := []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}
	for _, first := range []uint16{dot1Q, dot1AD} {
		for _, second := range []uint16{dot1Q, dot1AD} {
			rules = append(rules, slices.Concat(match(header, firstType, typeMask, first),
				match(header, secondType, typeMask, second), match(payload, 0, idMask, 0), drop))
		}
	}

	// A bridge that filters VLANs puts a tag of its own before one of 802.1ad, which thus becomes the second.
	lone := slices.Concat(match(header, firstType, typeMask, dot1AD), match(header, firstID, idMask, 0), drop)
	return append(rules, lone)
}

// match compares the masked 16 bits at an offset with a value.
func match(base expr.PayloadBase, offset uint32, mask, value uint16) []expr.Any {
	encode := func(v uint16) []byte { return binary.BigEndian.AppendUint16(nil, v) }
	return []expr.Any{
		&expr.Payload{Base: base, Offset: offset, Len: 2, DestRegister: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 2, Mask: encode(mask), Xor: encode(0)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: encode(value)},
	}
}
