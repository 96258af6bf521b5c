package podnet

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
)

func parseAddrList(list string) (addrs []netip.Addr) {
	for text := range strings.FieldsSeq(list) {
		addrs = append(addrs, netip.MustParseAddr(text))
	}
	return addrs
}

func TestAddrsAreWrittenUntilTheRowHasThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writes := 0
		r := &addrsReport{askForWrite: func() { writes++ }}
		seeRow := func(further string) {
			own := state.NodeAttributes{Addrs: parseAddrList("10.0.0.1"), FurtherAddrs: parseAddrList(further)}
			r.seeRow(state.NodeStatus{State: state.Up, NodeAttributes: own})
		}
		expect := func(when string, want int) {
			t.Helper()
			if writes != want {
				t.Fatalf("%s: %d writes, want %d", when, writes, want)
			}
		}

		r.seeKernel(parseAddrList("10.0.0.1"))
		seeRow("")
		expect("with nothing to report", 0)

		both := parseAddrList("10.0.0.1 203.0.113.5")
		r.seeKernel(both)
		expect("after a new address", 1)

		seeRow("")
		r.seeKernel(both)
		expect("at once after an older server has ignored it", 1)

		time.Sleep(rewriteInterval)
		r.seeKernel(both)
		expect("a while later", 2)

		seeRow("203.0.113.5")
		seeRow("")
		expect("after an older server has dropped it", 3)

		seeRow("203.0.113.5")
		time.Sleep(rewriteInterval)
		r.seeKernel(both)
		expect("while idle", 3)

		r.seeKernel(both[:1])
		expect("after the address has gone", 4)
	})
}

func TestWhichAddrsAreReported(t *testing.T) {
	r := &addrsReport{
		clusterRanges: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")},
		log:           slog.New(slog.DiscardHandler),
	}

	all := parseAddrList("127.0.0.1 ::1 fe80::1 169.254.53.53 fd8c:7a31:5e0b::53 10.244.0.1 ::ffff:192.0.2.1 " +
		"10.0.0.1 2001:db8::1 203.0.113.5 203.0.113.5")
	r.seeKernel(all)
	if got, want := fmt.Sprint(r.listBeyond(nil)), "[203.0.113.5 2001:db8::1 10.0.0.1]"; got != want {
		t.Errorf("the node reports %s, want %s", got, want)
	}

	for i := range 256 {
		all = append(all, netip.AddrFrom4([4]byte{10, 1, 0, byte(i)}))
	}

	r.seeKernel(all)
	if got := r.listBeyond(nil); len(got) != schema.MaxFurtherAddrs || got[1].IsPrivate() {
		t.Errorf("of too many addresses, the node reports %d, beginning with %v", len(got), got[:2])
	}
	if got, want := fmt.Sprint(r.ranges), "[10.1.0.253/32 10.1.0.254/31]"; got != want {
		t.Errorf("for the rest, the node reports %s, want %s", got, want)
	}
}
