package nft

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func watchedOwner(t *testing.T, h *nstest.Host, cfg OwnerConfig, needs *HostNeeds) *Owner {
	t.Helper()
	cfg.NetNS, cfg.Table = h.Path(), "test"
	o, err := OpenOwner(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.Close() })
	o.WatchHost(func() HostNeeds { return *needs })
	return o
}

func expectHostWarnings(t *testing.T, o *Owner, want ...string) {
	t.Helper()
	o.CheckHost()

	n, text := o.HostWarnings()
	ok := n == len(want)
	for _, w := range want {
		ok = ok && strings.Contains(text, w)
	}

	if !ok {
		t.Errorf("warnings %q, want %q", text, want)
	}
}

func TestHostForwardingIsWatchedByFamily(t *testing.T) {
	t.Parallel()
	h := nstest.New(t).Router("node")
	h.SetSysctl(forwardingSysctls[1], "0")
	var log strings.Builder
	o := watchedOwner(t, h, OwnerConfig{
		VerifyEvery: 50 * time.Millisecond,
		Logger:      slog.New(slog.NewTextHandler(&log, nil)),
	}, &HostNeeds{Forwarding: true})
	expectHostWarnings(t, o)
	h.SetSysctl(forwardingSysctls[0], "0")

	for n, end := 0, time.Now().Add(30*time.Second); n == 0; n, _ = o.HostWarnings() {
		<-time.After(10 * time.Millisecond)
		if time.Now().After(end) {
			t.Fatal("the change was not noticed")
		}
	}

	expectHostWarnings(t, o, "net.ipv4.ip_forward: is 0")
	h.SetSysctl(forwardingSysctls[0], "1")
	expectHostWarnings(t, o)
	o.Close()
	if strings.Count(log.String(), "WARN") != 1 || strings.Count(log.String(), "is gone") != 1 {
		t.Errorf("want one warning and its end:\n%s", &log)
	}

	expectHostWarnings(t, watchedOwner(t, h, OwnerConfig{}, &HostNeeds{Forwarding: true, IPv6: true}),
		forwardingSysctls[1])
}

func TestHostChainsThatDrop(t *testing.T) {
	t.Parallel()
	h := nstest.New(t).Router("node")
	h.Ruleset() // skips without nft
	h.Nft(strings.ReplaceAll(`
table ip filter { chain FORWARD { HOOK policy drop; iifname "docker0" accept; }; }
table inet firewalld { chain last { HOOK ct state established accept; counter reject; }; }
table inet some { chain c { HOOK tcp dport 23 drop; }; }
table inet open { chain c { HOOK policy drop; counter accept; }; }
table inet asleep { flags dormant; chain c { HOOK policy drop; }; }
table ip6 unused { chain c { HOOK policy drop; }; }
table ip local { chain c { type filter hook input priority 0; policy drop; }; }
`, "HOOK", "type filter hook forward priority 0;"))

	expectHostWarnings(t, watchedOwner(t, h, OwnerConfig{}, &HostNeeds{Forwarding: true}), "ip filter FORWARD",
		"inet firewalld last")
}

func TestHostInputChains(t *testing.T) {
	t.Parallel()
	h := nstest.New(t).Router("node")
	h.Ruleset() // skips without nft
	h.Nft(strings.ReplaceAll(`
table ip closed { chain in { HOOK policy drop; tcp dport 22 accept; }; }
table inet opened { chain user { iifname "cpod*" accept; }; chain in { HOOK policy drop; jump user; }; chain on { type filter hook forward priority 0; policy drop; }; }
table inet open { chain in { HOOK tcp dport 23 drop; }; }
`, "HOOK", "type filter hook input priority 0;"))

	needs := &HostNeeds{Forwarding: true, Input: "so beware", Marks: []string{"cpod"}}
	expectHostWarnings(t, watchedOwner(t, h, OwnerConfig{}, needs),
		"input chain: ip closed in drops what it does not accept itself, so beware", "forward chain: inet opened on")
}

func TestHostBridges(t *testing.T) {
	t.Parallel()
	n := nstest.New(t)
	h := n.Switch("node")
	h.Addr("br0", "10.1.0.1/24")
	err := h.Sysctl(bridgeFilterSysctls[0], "0")
	hasModule := !errors.Is(err, os.ErrNotExist)
	needs := &HostNeeds{BridgeFilter: true, Hairpin: true}
	o := watchedOwner(t, h, OwnerConfig{}, needs)
	expectHostWarnings(t, o)
	n.Link(h, n.Host("pod"), "10.1.0.2/24")
	expectHostWarnings(t, o, "bridge-nf-call-iptables", "hairpin: is off on a port of bridge br0")
	needs.HasPodIn = netip.MustParsePrefix("10.2.0.2/32").Overlaps
	expectHostWarnings(t, o)
	needs.HasPodIn = netip.MustParsePrefix("10.1.0.2/32").Overlaps
	if err := h.Do(func() error {
		return netlink.LinkSetHairpin(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "pod"}}, true)
	}); err != nil {
		t.Fatal(err)
	}

	expectHostWarnings(t, o, "bridge-nf-call-iptables")
	if hasModule {
		h.SetSysctl(bridgeFilterSysctls[0], "1")
		expectHostWarnings(t, o)
	}
}

// A namespace can change neither its kernel nor conntrack's limit.
func TestHostLimits(t *testing.T) {
	for want, facts := range map[string]hostFacts{
		"":                 {release: "5.10.0-28-amd64", conntrackCount: 899, conntrackMax: 1000},
		"kernel":           {release: "5.4.0", conntrackCount: -1, conntrackMax: -1},
		conntrackMaxSysctl: {release: "6.1", conntrackCount: 900, conntrackMax: 1000},
		"ranges":           {release: "5.10.0-32-amd64", mismatchesRanges: true},
		"unchecked":        {unread: os.ErrPermission},
	} {
		got := ""
		for _, p := range (&HostNeeds{Kernel: KernelVersion{5, 9}}).findProblems(&facts) {
			got += p.name
		}
		if got != want {
			t.Errorf("%+v: %q, want %q", facts, got, want)
		}
	}
}

// It fails on a kernel that has the bug, such as Debian's 5.10.223, and so do some tests of zones.
func TestKernelMatchesRanges(t *testing.T) {
	t.Parallel()
	h := nstest.New(t).Host("node")
	expectHostWarnings(t, watchedOwner(t, h, OwnerConfig{}, &HostNeeds{Ranges: true}))
	if mismatchesRanges(h.Path()) {
		t.Errorf("Linux %s refuses ranges that do not overlap", kernelRelease())
	}
}

func TestTryPlan(t *testing.T) {
	t.Parallel()
	h := nstest.New(t).Host("node")

	p := samplePlan(10_000)
	if err := TryPlan(h.Path(), p); err != nil {
		t.Fatal(err)
	}

	// No kernel masquerades in a chain that the input hook leads to.
	p.Chain("mod-3").Rules[1].Exprs = []Expr{Masquerade}
	_, err := OpenOwner(OwnerConfig{NetNS: h.Path(), Table: "test", Trial: p})
	if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), kernelRelease()) {
		t.Errorf("a rule in the wrong hook: %v", err)
	}

	if left := h.Ruleset(); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}
