package netpolicy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
)

func newTracker(t testing.TB, cfg TrackerConfig) *Tracker {
	t.Helper()
	tr, err := NewTracker(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func testPod(name, app string, addrs ...string) clusterparts.Pod {
	p := clusterparts.Pod{Namespace: "a", Name: name, Labels: clusterparts.Labels{"app": app}}
	for _, a := range addrs {
		p.Addrs = append(p.Addrs, netip.MustParseAddr(a))
	}
	return p
}

// An invalid policy isolates the pods that it selects; without a usable selector the last valid version stays. Either
// way it is rejected, counted, and logged once.
func TestBadPolicyFailsClosed(t *testing.T) {
	var log bytes.Buffer
	tr := newTracker(t, TrackerConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(testPod("x", "x", "10.0.0.1")),
		tr.SetPod(testPod("y", "y", "10.0.0.2")), tr.Sync(1))

	in := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}
	out := Flow{Src: addrPort("10.0.0.2:1"), Dst: addrPort("10.0.0.1:80")}
	check := func(what string, wantIn, wantOut bool) {
		t.Helper()
		p := tr.Policies()
		if p.Allowed(in).Allow != wantIn || p.Allowed(out).Allow != wantOut {
			t.Errorf("%s:\n%s%s", what, p.Explain(in), p.Explain(out))
		}
	}

	refused := func(p NetworkPolicy) {
		t.Helper()
		if fe := (*clusterparts.FieldError)(nil); !errors.As(tr.SetPolicy(p), &fe) {
			t.Errorf("taken: %+v", p)
		}
	}

	check("no policy", true, true)
	good := NetworkPolicy{Namespace: "a", Name: "p", PodSelector: mustSelector(t, "app=y"), Ingress: []Rule{{}}}
	must(t, tr.SetPolicy(good))
	check("good", true, true)
	bad := good
	bad.Ingress = []Rule{{Ports: []Port{{EndPort: 5}}}}
	refused(bad)
	check("bad rule", false, true)
	refused(bad)
	refused(bad)
	if n := strings.Count(log.String(), "object rejected"); n != 1 {
		t.Errorf("logged %d times:\n%s", n, &log)
	}

	if s := tr.Stats(); s.Refused != 3 || s.Policies != 1 || s.Pods != 2 || s.Namespaces != 1 {
		t.Errorf("%+v", s)
	}

	must(t, tr.SetPolicy(good))
	check("good again", true, true)
	bad = good
	bad.Types = []Direction{"ingress"}
	refused(bad)
	check("no direction that there is", false, false)
	must(t, tr.SetPolicy(good))
	bad.PodSelector = nil
	refused(bad)
	check("selects nothing: the last good one stays", true, true)
	must(t, tr.DeletePolicy("a/p"), tr.DeletePolicy("a/p"), tr.DeletePolicy("nonsense"), tr.DeletePod("nonsense"),
		tr.DeleteNamespace("no"), tr.DeleteNode("no"))

	for _, err := range []error{
		tr.SetPod(clusterparts.Pod{Name: "x"}),
		tr.SetPod(clusterparts.Pod{Namespace: "a/b", Name: "x"}),
		tr.SetPod(clusterparts.Pod{Namespace: "a", Name: "x", Addrs: []netip.Addr{{}}}),
		tr.SetNamespace(clusterparts.Namespace{}),
		tr.SetNode(clusterparts.Node{Name: "n", Addrs: []netip.Addr{{}}}),
	} {
		if fe := (*clusterparts.FieldError)(nil); !errors.As(err, &fe) {
			t.Errorf("%v is no FieldError", err)
		}
	}

	check("bad pods", true, true)
}

func TestNewRefuses(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "a"}, {Name: "a"}, {}},
		Pods:       []clusterparts.Pod{testPod("x", "x"), testPod("x", "x"), {Name: "y"}},
		Nodes:      []clusterparts.Node{{Name: "n"}, {Name: "n"}, {Name: "m", Addrs: []netip.Addr{{}}}},
	}

	bad := NetworkPolicy{Namespace: "a", Name: "p"}
	_, err := New(w, Objects{Policies: []NetworkPolicy{bad, bad}})
	if n := len(fieldErrors(err)); n != 9 {
		t.Errorf("%d faults: %v", n, err)
	}
	if p, err := New(World{}, Objects{}); err != nil ||
		!p.Allowed(Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}).Allow || p.Len() != 0 {
		t.Errorf("nothing at all: %v", err)
	}
}

// Setting equal values again keeps the same snapshot.
func TestIdempotent(t *testing.T) {
	tr := newTracker(t, TrackerConfig{})
	policy := NetworkPolicy{
		Namespace:   "a",
		Name:        "p",
		PodSelector: mustSelector(t, "app=y"),
		Ingress:     []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=x")}}}},
	}

	again := func() {
		same := policy
		same.PodSelector = mustSelector(t, "app=y")
		same.Ingress = []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=x")}}}}
		ready := testPod("x", "x", "10.0.0.1")
		ready.Ready = !ready.Ready // irrelevant to policies
		must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(ready), tr.SetPolicy(same),
			tr.SetNode(clusterparts.Node{Name: "n", Addrs: []netip.Addr{netip.MustParseAddr("192.168.0.1")}}),
			tr.Sync(3))
	}

	again()
	before := tr.Policies()
	again()
	must(t, tr.Sync(2), tr.DeletePod("a/none"))
	if tr.Policies() != before {
		t.Error("a new state, though nothing changed")
	}
	if before.Revision() != 3 {
		t.Errorf("revision %d", before.Revision())
	}
}

// The watch contract: nothing before Sync; then a Put, Synced, and each later state or Progress. A slow reader gets the
// latest state, and an error comes last.
func TestTrackerWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTracker(t, TrackerConfig{})
		ctx, cancel := context.WithCancelCause(t.Context())
		type got struct {
			ev  clusterparts.Event[*Policies]
			err error
		}

		events := make(chan got, 100)
		go func() {
			for ev, err := range tr.Watch(ctx) {
				events <- got{ev, err}
			}
			close(events)
		}()

		next := func(op clusterparts.Op, rev uint64) *Policies {
			t.Helper()
			synctest.Wait()
			select {
			case g := <-events:
				if g.err != nil || g.ev.Op != op || g.ev.Revision != rev ||
					op == clusterparts.Put && (g.ev.Key != WatchKey || g.ev.Value.Revision() != rev) {
					t.Fatalf("%+v, want %v at %d", g, op, rev)
				}
				return g.ev.Value
			default:
				t.Fatalf("nothing, want %v", op)
			}

			return nil
		}

		quiet := func() {
			t.Helper()
			synctest.Wait()
			if len(events) > 0 {
				t.Fatalf("%+v", <-events)
			}
		}

		must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(testPod("x", "x", "10.0.0.1")))
		quiet()
		must(t, tr.Sync(5))
		next(clusterparts.Put, 5)
		next(clusterparts.Synced, 5)
		must(t, tr.Sync(6))
		next(clusterparts.Progress, 6)
		must(t, tr.SetPod(testPod("y", "y", "10.0.0.2")))
		if p := next(clusterparts.Put, 6); p.podKeyAt(netip.MustParseAddr("10.0.0.2")) != "a/y" {
			t.Error("not the state of now")
		}

		must(t, tr.SetPod(testPod("y", "y", "10.0.0.2")), tr.Sync(6))
		quiet()
		cancel(errors.New("a cause, which is not the end's error"))
		synctest.Wait()
		if g := <-events; !errors.Is(g.err, context.Canceled) {
			t.Errorf("last: %+v", g)
		}
		if g, more := <-events; more {
			t.Errorf("after the error: %+v", g)
		}

		for range tr.Watch(t.Context()) {
			break // releases the watch; synctest would detect a leaked goroutine
		}
	})
}

func TestAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTracker(t, TrackerConfig{})
		must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(testPod("x", "x", "10.0.0.1")),
			tr.SetPod(testPod("y", "y", "10.0.0.2")),
			tr.SetPolicy(NetworkPolicy{
				Namespace:   "a",
				Name:        "p",
				PodSelector: mustSelector(t, "app=y"),
				Ingress:     []Rule{{Ports: []Port{{Port: 80}}}},
			}))

		var early error
		waits := true
		go func() {
			early = tr.Admit(t.Context(), addrPort("10.0.0.1:5"), addrPort("10.0.0.2:80"), clusterparts.TCP)
			waits = false
		}()

		synctest.Wait()
		if !waits {
			t.Fatal("answered before Sync")
		}

		short, cancel := context.WithCancel(t.Context())
		cancel()
		if err := tr.Admit(short, addrPort("10.0.0.1:5"), addrPort("10.0.0.2:80"), ""); !errors.Is(err,
			context.Canceled) {
			t.Error(err)
		}

		must(t, tr.Sync(0))
		synctest.Wait()
		if waits || early != nil {
			t.Errorf("after Sync: %v %v", waits, early)
		}

		err := tr.Admit(t.Context(), addrPort("10.0.0.1:5"), addrPort("10.0.0.2:81"), clusterparts.TCP)
		de := (*DeniedError)(nil)
		if !errors.As(err, &de) || de.Decision.Ingress.Why != Isolated || de.Flow.Dst.Port() != 81 {
			t.Errorf("%v", err)
		}

		want := "netpolicy: denied: TCP 10.0.0.1:5 > 10.0.0.2:81; ingress: isolated (NetworkPolicy a/p)"
		if err.Error() != want {
			t.Errorf("%q", err)
		}

		must(t, tr.WaitRevision(t.Context(), 0))
	})
}

// A Tracker works with clusterparts.Follow.
func TestFollow(t *testing.T) {
	tr := newTracker(t, TrackerConfig{})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- clusterparts.Follow(ctx, tr.Sync,
			clusterparts.In(clusterparts.Of(clusterparts.Namespace.Key, clusterparts.Namespace{Name: "a"}),
				tr.SetNamespace, tr.DeleteNamespace),
			clusterparts.In(clusterparts.Of(clusterparts.Pod.Key, testPod("x", "x", "10.0.0.1"),
				testPod("y", "y", "10.0.0.2")), tr.SetPod, tr.DeletePod),
			clusterparts.In(clusterparts.Of(clusterparts.Node.Key, clusterparts.Node{Name: "n"}), tr.SetNode,
				tr.DeleteNode),
			clusterparts.In(clusterparts.Of(NetworkPolicy.Key, NetworkPolicy{
				Namespace:   "a",
				Name:        "p",
				PodSelector: mustSelector(t, "app=y"),
			}), tr.SetPolicy, tr.DeletePolicy),
			clusterparts.In(clusterparts.Of(ClusterPolicy.Key, ClusterPolicy{
				Name:    "p",
				Tier:    Admin,
				Subject: ClusterPeer{Namespaces: mustSelector(t, "")},
				Ingress: []ClusterRule{
					{
						Action: Accept,
						Peers:  []ClusterPeer{{Namespaces: mustSelector(t, "")}},
						Ports:  []Port{{Port: 81}},
					},
				},
			}), tr.SetClusterPolicy, tr.DeleteClusterPolicy))
	}()

	must(t, tr.WaitRevision(t.Context(), 0))
	if tr.Policies().Allowed(Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}).Allow {
		t.Error("the policy is not in")
	}
	if !tr.Policies().Allowed(Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:81")}).Allow {
		t.Error("the policy of the cluster is not in")
	}

	cancel()
	must(t, <-ended)
}

// A partly unreadable manifest, such as one of a later version, fails closed if the caller ignores the error.
func TestUnreadableManifestFailsClosed(t *testing.T) {
	tr := newTracker(t, TrackerConfig{})
	must(t, tr.SetNamespace(clusterparts.Namespace{Name: "a"}), tr.SetPod(testPod("x", "x", "10.0.0.1")),
		tr.SetPod(testPod("y", "y", "10.0.0.2")))

	in := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}
	out := Flow{Src: addrPort("10.0.0.2:1"), Dst: addrPort("10.0.0.1:80")}
	for _, c := range []struct {
		spec    string
		in, out bool
	}{
		{`"podSelector":{"matchLabels":{"app":"y"}},"ingress":[{"ports":[{"port":80,"weekdays":"Monday"}]}]`, false, true},
		{`"podSelector":{"matchLabels":{"app":"y"}},"egress":{}`, false, false},
		{`"podSelector":{"matchLabels":{"app":"y"}},"policyTypes":["Egress"],"ingress":[{}],"rules":[]`, true, false},
		{`"podSelector":{"matchLabels":{"app":"y"},"matchNames":["z"]},"ingress":[]`, true, true}, // unreadable selector
		{`"pods":{},"ingress":[]`, true, true},
	} {
		p := NetworkPolicy{Namespace: "a", Name: "before"}
		if err := json.Unmarshal([]byte(manifestOf(`"name":"p","namespace":"a"`, c.spec)), &p); err == nil {
			t.Errorf("taken: %s", c.spec)
		}
		_ = tr.SetPolicy(p)
		if now := tr.Policies(); now.Allowed(in).Allow != c.in || now.Allowed(out).Allow != c.out {
			t.Errorf("%s:\n%s%s", c.spec, now.Explain(in), now.Explain(out))
		}
		must(t, tr.DeletePolicy("a/p"))
	}

	for _, c := range []struct {
		spec string
		in   bool
	}{
		{`"ingress":[{"action":"Deny","from":[{"identities":["x"]}]}]`, false},
		{`"ingress":[{"action":"Pass","from":[{"namespaces":{}}],"protocols":[{"icmp":{}}]}]`, false},
		{`"ingress":[{"action":"Accept","from":[{"namespaces":{}}],"weekdays":"Monday"},{"action":"Deny","from":[{"namespaces":{}}]}]`, false},
		{`"ingress":[{"action":"Accept","from":[{"namespaces":{}}]},{"action":"Deny","from":[{"identities":["x"]}]}]`, true},
		{`"subject":{"namespaces":{},"nodes":{}},"ingress":[{"action":"Deny","from":[{"namespaces":{}}]}]`, true}, // unreadable subject
	} {
		var p ClusterPolicy
		if err := json.Unmarshal([]byte(clusterOf(c.spec)), &p); err == nil {
			t.Errorf("taken: %s", c.spec)
		}
		_ = tr.SetClusterPolicy(p)
		if now := tr.Policies(); now.Allowed(in).Allow != c.in {
			t.Errorf("%s:\n%s", c.spec, now.Explain(in))
		}
		must(t, tr.DeleteClusterPolicy("c"))
	}
}
