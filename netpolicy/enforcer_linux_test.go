package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestRestart(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
	p := mustNew(t, w, onlyFrom(t, "web", "ok"))

	e := openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1"})
	s.must(e.Apply(t.Context(), p))
	s.must(e.Apply(t.Context(), p))
	if st := e.Stats(); st.Commits != 1 || st.Elements == 0 || st.Policies != 1 {
		t.Errorf("after the same Apply twice: %+v", st)
	}
	s.must(e.Close())
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 2, 0, 80)

	// After a restart, unchanged policies are adopted and changed ones are applied as a delta.
	e = openEnforcer(t, Config{NetNS: s.router.Path(), Node: "node1", OnClose: Remove})
	s.must(e.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", "ok"))))
	if st := e.Stats(); st.Commits != 0 {
		t.Errorf("adopting changed something: %+v", st)
	}

	edited := onlyFrom(t, "web", "no")
	edited.Name = "web-from-ok"
	s.must(e.Apply(t.Context(), mustNew(t, w, edited)))
	if st := e.Stats(); st.Commits != 1 || st.Changed > 12 {
		t.Errorf("one policy for another: %+v", st)
	}

	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(true, 2, 0, 80)
	s.must(e.Close())
	if left := s.readTable(nft.PolicyTable); left != nil {
		t.Errorf("left after Remove:\n%s", left)
	}

	s.expectConnect(true, 1, 0, 80)
}

// The ruleset of a node or a pod can be saved with nft and loaded again.
func TestListing(t *testing.T) {
	leak.Check(t)
	s := newSite(t)
	pods := []clusterparts.Pod{sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")}
	rule := onlyFrom(t, "web", "ok")
	rule.Ingress = append(rule.Ingress, Rule{Limit: 5})
	p := mustNew(t, siteWorld(pods...), rule)
	s.must(s.openEnforcers(false, Config{
		OnClose:     Remove,
		LogDenied:   true,
		PodPrefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
	}).apply(t.Context(), p))

	s.must(s.openEnforcers(true, Config{OnClose: Remove, LogDenied: true}, pods[0]).apply(t.Context(), p))
	for _, h := range []*nstest.Host{s.router, s.hosts[addrs4[16]]} {
		if saved := h.Ruleset(); !strings.Contains(saved, "@pairs") && !strings.Contains(saved, "@ports") {
			t.Errorf("the rules are not listed:\n%s", saved)
		}
	}
}

// A restarted process starts empty, and must remove no rules before its tracker is synced.
func TestNothingRemovedBeforeSynced(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
	e := openEnforcer(t, Config{NetNS: s.router.Path()})
	s.must(e.Apply(t.Context(), mustNew(t, w, onlyFrom(t, "web", "ok"))))
	s.must(e.Close())
	before := s.readTable(nft.PolicyTable).String()

	e = openEnforcer(t, Config{NetNS: s.router.Path(), OnClose: Remove})
	tr, err := NewTracker(TrackerConfig{})
	s.must(err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- e.Follow(ctx, tr) }()

	for _, p := range w.Pods {
		s.must(tr.SetPod(p))
	}

	if err := e.Apply(t.Context(), tr.Policies()); !errors.Is(err, ErrNotSynced) {
		t.Errorf("Apply of an unsynced tracker: %v", err)
	}

	time.Sleep(50 * time.Millisecond) // give a wrong removal time to happen
	if now := s.readTable(nft.PolicyTable).String(); now != before {
		t.Errorf("changed before Synced:\n%s\nwas\n%s", now, before)
	}

	s.must(tr.SetNamespace(w.Namespaces[0]))
	s.must(tr.SetPolicy(onlyFrom(t, "web", "no")))
	s.must(tr.Sync(7))
	s.must(e.WaitRevision(ctx, 7))
	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(true, 2, 0, 80)

	// A change touches few elements. A revision without changes is also reported as applied.
	changed := e.Stats().Changed
	s.must(tr.SetPod(sitePod(1, "no")))
	s.must(tr.Sync(8))
	s.must(e.WaitRevision(ctx, 8))
	s.expectConnect(true, 1, 0, 80)
	if n := e.Stats().Changed - changed; n == 0 || n > 10 {
		t.Errorf("a label change cost %d elements", n)
	}

	s.must(tr.Sync(9))
	s.must(e.WaitRevision(ctx, 9))
	cancel()
	if err := <-ended; err != nil {
		t.Errorf("Follow: %v", err)
	}

	ctx = t.Context()
	go func() { ended <- e.Follow(ctx, tr) }()
	s.must(tr.Sync(10))
	s.must(e.WaitRevision(ctx, 10))
	s.must(e.Close())
	if err := <-ended; !errors.Is(err, clusterparts.ErrClosed) {
		t.Errorf("Follow after Close: %v", err)
	}

	if err := e.Apply(ctx, tr.Policies()); !errors.Is(err, clusterparts.ErrClosed) {
		t.Errorf("Apply after Close: %v", err)
	}
	if err := e.WaitRevision(ctx, 100); !errors.Is(err, clusterparts.ErrClosed) {
		t.Errorf("WaitRevision after Close: %v", err)
	}

	<-e.Done()
	if !errors.Is(e.Err(), clusterparts.ErrClosed) {
		t.Error(e.Err())
	}
}

func TestVerify(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	var log logtest.Buffer

	e := openEnforcer(t, Config{
		NetNS:   s.router.Path(),
		OnClose: Remove,
		Logger:  slog.New(slog.NewTextHandler(&log, nil)),
	})
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("before Apply: %v %v", d, err)
	}

	s.must(e.Apply(t.Context(),
		mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "ok"))))
	s.expectConnect(false, 2, 0, 80)
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift without a cause: %v %v", d, err)
	}

	c, err := nft.Open(nft.Config{NetNS: s.router.Path(), Table: nft.PolicyTable})
	s.must(err)
	defer c.Close()

	sabotage := func() {
		t.Helper()
		have, err := c.Read(t.Context())
		s.must(err)
		s.must(c.Apply(t.Context(), &nft.Delta{Table: nft.PolicyTable,
			Elements: []nft.ElementDelta{{Set: have.Set("ingress4"), Del: have.Set("ingress4").Elements}},
			DelRules: []nft.RuleRef{{Chain: "ingress-policy-denied6", ID: "denied"}},
			AddRules: []nft.RuleAdd{
				{Chain: "ingress-policy-denied6", Rule: nft.Rule{ID: "evil", Exprs: []nft.Expr{nft.Accept}}},
			}}, nil))
	}

	sabotage()
	if !s.canConnect(tcpFlow(addrs4[18], addrs4[16], 80), true) {
		t.Error("the sabotage did not work")
	}

	// Verify never repairs; reapplying the same policies does.
	before := s.readTable(nft.PolicyTable).String()
	for range 2 {
		ds, err := e.Verify(t.Context())
		s.must(err)
		if len(ds) != 3 || ds[0].What[:11] != "+ ingress4 " || !strings.HasPrefix(ds[1].What,
			"+ rule ingress-policy-denied6 denied:") || ds[2].What != "- rule ingress-policy-denied6 evil" {
			t.Errorf("%q", ds)
		}
	}

	if now := s.readTable(nft.PolicyTable).String(); now != before || e.Stats().Repairs != 0 {
		t.Errorf("Verify changed something, or says so: %+v\n%s\nwas\n%s", e.Stats(), now, before)
	}

	s.must(e.Apply(t.Context(),
		mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "ok"))))
	s.expectConnect(false, 2, 0, 80)
	if n := e.Stats().Repairs; n != 1 {
		t.Errorf("%d repairs, want 1", n)
	}

	// The periodic check detects and repairs.
	sabotage()
	changed, logged := e.Stats().Changed, len(log.String())
	if err := e.repairDrift(t.Context()); err != nil || e.Stats().Changed != changed+1 ||
		!strings.Contains(log.String()[logged:], "changes=3") {
		t.Errorf("%v, %+v, log: %s", err, e.Stats(), &log)
	}

	s.expectConnect(false, 2, 0, 80)
	if ds, err := e.Verify(t.Context()); err != nil || len(ds) > 0 || e.Stats().Repairs != 2 {
		t.Errorf("after the repair: %q %v %+v", ds, err, e.Stats())
	}

	// An update recreates a deleted table.
	s.must(c.DeleteTable(t.Context()))
	s.must(e.Apply(t.Context(),
		mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no")), onlyFrom(t, "web", "no"))))
	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(true, 2, 0, 80)
	if n := e.Stats().Repairs; n != 3 {
		t.Errorf("%d repairs, want 3", n)
	}
}

// A flushed table is restored at once, not at the next periodic check.
func TestFlushed(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	var log logtest.Buffer
	e := openEnforcer(t, Config{
		NetNS:       s.router.Path(),
		OnClose:     Remove,
		VerifyEvery: time.Hour,
		Logger:      slog.New(slog.NewTextHandler(&log, nil)),
	})

	s.must(e.Apply(t.Context(), mustNew(t, siteWorld(sitePod(0, "web"), sitePod(1, "ok")), onlyFrom(t, "web", "ok"))))
	want := s.readTable(nft.PolicyTable).String()
	c, err := nft.Open(nft.Config{NetNS: s.router.Path(), Table: nft.PolicyTable})
	s.must(err)
	defer c.Close()

	s.must(c.DeleteTable(t.Context()))
	for end := time.Now().Add(patience); (e.Stats().Repairs == 0 || log.String() == "") && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}

	if now := s.readTable(nft.PolicyTable); now == nil || now.String() != want {
		t.Errorf("%v\nwant\n%s", now, want)
	}

	if !strings.Contains(log.String(), "level=WARN") {
		t.Errorf("log: %q", log.String())
	}
}

// A second Enforcer for the same table is rejected until the first is closed or its process is killed.
func TestInUse(t *testing.T) {
	if ns := os.Getenv("NETPOLICY_CHILD"); ns != "" {
		openEnforcer(t, Config{NetNS: ns})
		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin) // until it is killed
		return
	}

	leak.Check(t)
	ns := nstest.NewWithNetfilter(t).Host("node1").Path()
	busy := func() {
		t.Helper()
		if e, err := Open(Config{NetNS: ns, AllowUnlistedAddrs: true}); !errors.Is(err, ErrInUse) {
			t.Errorf("a second Open: %v", err)
			if err == nil {
				e.Close()
			}
		}
	}

	e := openEnforcer(t, Config{NetNS: ns})
	busy()
	openEnforcer(t, Config{NetNS: ns, Table: "another"})
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	if err := openEnforcer(t, Config{NetNS: ns, LogDenied: true}).Close(); err != nil {
		t.Fatal(err)
	}

	child := exec.Command(os.Args[0], "-test.run=^TestInUse$")
	child.Env = append(os.Environ(), fmt.Sprintf("NETPOLICY_CHILD=/proc/%d/fd/%s", os.Getpid(), filepath.Base(ns)))
	child.Stderr = os.Stderr

	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()

	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := child.Start(); err != nil {
		t.Fatal(err)
	}

	line := make([]byte, 6)
	if _, err := io.ReadFull(out, line); err != nil || string(line) != "ready\n" {
		t.Errorf("the child says %q, %v", line, err)
	}

	busy()
	_ = child.Process.Kill()
	if err := child.Wait(); err == nil {
		t.Error("the child ended by itself")
	}

	openEnforcer(t, Config{NetNS: ns})
}

func TestOpenFaults(t *testing.T) {
	leak.Check(t)
	_, err := Open(Config{
		Table:       "a b",
		Pods:        []string{"a/b", "a/", "b"},
		PodPrefixes: []netip.Prefix{{}, netip.MustParsePrefix("10.0.0.1/8")},
		OnClose:     9,
		VerifyEvery: 1,
		NetNS:       filepath.Join(t.TempDir(), "none"),
	})

	var paths []string
	if list, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // the join itself
		for _, e := range list.Unwrap() {
			if fe := (*clusterparts.FieldError)(nil); errors.As(e, &fe) {
				paths = append(paths, fe.Object+" "+fe.Path)
			}
		}
	}

	want := []string{
		"Table", "VerifyEvery", "NetNS", "Pods[1]", "Pods[2]", "PodPrefixes[0]", "PodPrefixes[1]", "PodPrefixes",
		"OnClose",
	}
	for i := range want {
		want[i] = "netpolicy.Config " + want[i]
	}

	if !slices.Equal(paths, want) {
		t.Errorf("%q, want %q", paths, want)
	}

	plain := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(plain, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Config{NetNS: plain, AllowUnlistedAddrs: true}); err == nil {
		t.Error("a file is no network namespace")
	}
}

// A change too large for one send is built beside the old rules and then switched to.
func TestGenerations(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), OnClose: Remove})
	s.must(e.owner.Conn.Close())
	var err error
	e.owner.Conn, err = nft.Open(nft.Config{NetNS: s.router.Path(), Table: nft.PolicyTable, MaxSend: 30000})
	s.must(err)

	w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
	for i := range 2000 {
		w.Pods = append(w.Pods, clusterparts.Pod{
			Namespace: "n1",
			Name:      fmt.Sprint("x", i),
			Labels:    clusterparts.Labels{"app": fmt.Sprint("x", i%50)},
			Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, 9, byte(i >> 8), byte(i)})},
		})
	}

	policies := []NetworkPolicy{onlyFrom(t, "web", "ok")}
	for i := range 50 {
		policies = append(policies, onlyFrom(t, fmt.Sprint("x", i), fmt.Sprint("x", (i+1)%50)))
	}

	s.must(e.Apply(t.Context(), mustNew(t, w, policies...)))
	s.expectConnect(true, 1, 0, 80)
	s.expectConnect(false, 2, 0, 80)
	policies = policies[:26]
	policies[0] = onlyFrom(t, "web", "no")
	s.must(e.Apply(t.Context(), mustNew(t, w, policies...)))
	s.expectConnect(false, 1, 0, 80)
	s.expectConnect(true, 2, 0, 80)
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("%v %v", d, err)
	}
}

func TestFollowRetriesWithLatestPolicies(t *testing.T) {
	t.Parallel()
	ns := nstest.NewWithNetfilter(t).Router("node").Path()
	e, tr := openEnforcer(t, Config{NetNS: ns}), newTracker(t, TrackerConfig{})
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	defer cancel()

	other, err := nft.Open(nft.Config{NetNS: ns, Table: nft.PolicyTable})
	must(t, err)
	swapConn := func(context.Context) error {
		e.owner.Conn, other = other, e.owner.Conn
		return nil
	}

	awaitFailures := func(n uint64) {
		for e.Stats().Failures < n {
			must(t, ctx.Err())
			time.Sleep(time.Millisecond)
		}
	}

	must(t, other.Close(), e.owner.Do(ctx, swapConn), tr.SetPod(sitePod(0, "db")), tr.Sync(1))
	wg.Go(func() {
		if err := e.Follow(ctx, tr); err != nil {
			t.Error(err)
		}
	})

	awaitFailures(1)
	must(t, tr.SetPolicy(onlyFrom(t, "db", "web")), tr.Sync(2))
	awaitFailures(e.Stats().Failures + 1) // an attempt with revision 1 may have been under way
	must(t, e.owner.Do(ctx, swapConn), e.WaitRevision(ctx, 2))
	if s := e.Stats(); s.Commits != 1 || s.Policies != 1 {
		t.Errorf("want one commit, with the policy: %+v", s)
	}
}
