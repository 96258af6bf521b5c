package netpolicy

import (
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestUnknownNode(t *testing.T) {
	t.Parallel()
	e := openEnforcer(t, Config{NetNS: nstest.NewWithNetfilter(t).Router("node").Path(), Node: "node2"})
	tr := newTracker(t, TrackerConfig{})
	must(t, tr.SetNode(clusterparts.Node{Name: "node1"}), tr.SetPod(sitePod(0, "db")), tr.Sync(1))
	if err := e.Apply(t.Context(), tr.Policies()); !errors.Is(err, ErrUnknownNode) || e.Stats().Commits != 0 {
		t.Fatalf("Apply: %v, %+v", err, e.Stats())
	}
	if err := e.Follow(t.Context(), tr); !errors.Is(err, ErrUnknownNode) {
		t.Errorf("Follow: %v", err)
	}

	must(t, tr.SetNode(clusterparts.Node{Name: "node2"}), e.Apply(t.Context(), tr.Policies()))
	must(t, tr.DeleteNode("node2"), e.Apply(t.Context(), tr.Policies()))
}

func TestLinkLeadsToAnotherNodesPod(t *testing.T) {
	forEachWiring(t, func(t *testing.T, bridged bool) {
		s := newGuideSite(t, bridged, 1)
		e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1.example", PodLinks: s.podLinks()})
		local, remote := sitePod(0, "db"), sitePod(1, "db")
		remote.Addrs = []netip.Addr{netip.MustParseAddr("10.7.0.1")}
		apply := func(p clusterparts.Pod) error {
			return e.Apply(t.Context(), mustNew(t, World{Pods: []clusterparts.Pod{p}}))
		}

		if err := apply(local); !errors.Is(err, ErrUnknownNode) || e.Stats().Commits != 0 {
			t.Errorf("at first: %v, %+v", err, e.Stats())
		}
		if err := apply(remote); err != nil || e.Stats().HostWarnings != "" {
			t.Errorf("an empty node: %v, %+v", err, e.Stats())
		}

		err := apply(local)
		expectLinkError(t, err, s.linkTo(0), "Config.Node")
		if !errors.Is(err, ErrUnknownNode) {
			t.Errorf("later: %v", err)
		}
	})
}

func TestStatsTellCoverageAndHost(t *testing.T) {
	t.Parallel()
	h := nstest.NewWithNetfilter(t).Host("node")
	h.SetSysctl("net.ipv4.ip_forward", "0")
	h.SetSysctl("net.ipv6.conf.all.forwarding", "0")

	e := openEnforcer(t, Config{NetNS: h.Path(), Node: "node1"})
	expect := func(unconnected, problems int, warning string) {
		t.Helper()
		s := e.Stats()
		if s.Guarded != 0 || s.Unprotected != unconnected || s.HostProblems != problems ||
			!strings.Contains(s.HostWarnings, warning) {
			t.Errorf("%+v", s)
		}
	}

	expect(0, 1, "net.ipv4.ip_forward")
	db, web, remote := sitePod(0, "db"), sitePod(1, "web"), sitePod(2, "db")
	remote.Node = "node2"
	must(t, e.Apply(t.Context(), mustNew(t, siteWorld(db, web, remote), onlyFrom(t, "db", "web"))))
	expect(2, 2, "net.ipv6")
	web.Addrs = web.Addrs[1:]
	must(t, e.Apply(t.Context(), mustNew(t, siteWorld(web, remote), onlyFrom(t, "db", "web"))))
	expect(1, 1, "net.ipv6")
}

func TestFullSetsGrow(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	db, web, crowd := sitePod(0, "db"), sitePod(1, "web"), clusterparts.Pod{Namespace: "n1", Name: "crowd"}
	must(t, e.Apply(t.Context(), mustNew(t, siteWorld(db, web), onlyFrom(t, "db", "web"))))
	s.expectConnect(true, 1, 0, 80)

	for i := range 3100 {
		crowd.Addrs = append(crowd.Addrs, netip.AddrFrom4([4]byte{10, 200, byte(i >> 8), byte(i)}))
	}

	w := siteWorld(db, web, sitePod(2, "cron"), crowd)
	must(t, e.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "db", "cron"))))
	drift, verifyErr := e.Verify(t.Context())
	counters, err := e.Counters(t.Context())
	must(t, verifyErr, err)
	if len(drift) > 0 || e.Stats().Repairs > 0 || counters.Ingress.Allowed.Packets < 2 {
		t.Errorf("%d differences, %+v, %+v", len(drift), e.Stats(), counters)
	}

	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(true, 2, 0, 80)
	must(t, e.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "db", "web"))))
	s.expectConnect(true, 1, 0, 80)
	if n := e.Stats().Repairs; n > 0 {
		t.Errorf("the next change needed %d repairs", n)
	}
}

func TestUnreadLabelsAreReported(t *testing.T) {
	t.Parallel()
	var log logtest.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	e := openEnforcer(t, Config{NetNS: newSite(t).router.Path(), Logger: logger})
	tr := newTracker(t, TrackerConfig{Logger: logger})
	must(t, tr.SetPolicy(onlyFrom(t, "db", "web")), tr.Sync(1))

	for _, c := range []struct {
		labels                  string
		selected, unread, lines int
	}{
		{`"labels":{"app":"db"}`, 1, 0, 0},
		{`"labels":{"app":"db","version":1}`, 1, 1, 2},
		{`"label":{"app":"db"}`, 0, 1, 2},
		{`"label":{"app":"db"}`, 0, 1, 0},
		{`"labels":{}`, 0, 0, 0},
	} {
		var p clusterparts.Pod
		must(t, p.UnmarshalJSON([]byte(`{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"n1","name":"db",`+
			c.labels+`},"status":{"podIP":"10.0.0.16"}}`)))
		logged := len(log.String())
		must(t, tr.SetPod(p), e.Apply(t.Context(), tr.Policies()))

		s, lines := e.Stats(), log.String()[logged:]
		if s.Selected != c.selected || s.UnreadLabels != c.unread || tr.Stats().Unread != c.unread ||
			strings.Count(lines, "Pod n1/db") != c.lines {
			t.Errorf("%s: %+v, %+v, log: %s", c.labels, s, tr.Stats(), lines)
		}
	}
}
