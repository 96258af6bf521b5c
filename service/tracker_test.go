package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
)

func newTestTracker(t testing.TB, cfg TrackerConfig) *Tracker {
	t.Helper()
	tr, err := NewTracker(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return tr
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func webService() clusterparts.Service {
	return clusterparts.Service{Namespace: "default", Name: "web", Selector: clusterparts.Labels{"app": "web"},
		VIPs:  []netip.Addr{netip.MustParseAddr("10.96.0.10")},
		Ports: []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}}}
}

func webPod(i int) clusterparts.Pod {
	return clusterparts.Pod{Namespace: "default", Name: fmt.Sprintf("web-%04d", i), Node: fmt.Sprintf("n%d", i%10),
		Labels: clusterparts.Labels{"app": "web"}, Ready: true,
		Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)})}}
}

func (t *Tracker) get(tb testing.TB, key string) clusterparts.Service {
	tb.Helper()
	s, ok := t.services.Get(key)
	if !ok {
		tb.Fatalf("service %s is not given out", key)
	}
	return s
}

func TestConditions(t *testing.T) {
	for _, c := range []struct {
		ready, terminating, publish bool
		want                        [3]bool // ready, serving, terminating
	}{
		{false, false, false, [3]bool{false, false, false}},
		{true, false, false, [3]bool{true, true, false}},
		{true, true, false, [3]bool{false, true, true}},
		{false, true, false, [3]bool{false, false, true}},
		{false, false, true, [3]bool{true, false, false}},
		{true, true, true, [3]bool{true, true, true}},
		{false, true, true, [3]bool{true, false, true}},
	} {
		tr := newTestTracker(t, TrackerConfig{})
		s, p := webService(), webPod(1)
		s.PublishNotReady, p.Ready, p.Terminating = c.publish, c.ready, c.terminating
		must(t, tr.SetService(s))
		must(t, tr.SetPod(p))
		must(t, tr.Sync(0))

		e := tr.get(t, "default/web").Slices[0].Endpoints[0]
		if got := [3]bool{e.Ready, e.Serving, e.Terminating}; got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

// sliceSizes are the numbers of endpoints of the slices, in order of creation.
func sliceSizes(s clusterparts.Service) (l []int) {
	for _, sl := range s.Slices {
		l = append(l, len(sl.Endpoints))
	}
	return l
}

func TestFillOrder(t *testing.T) {
	tr := newTestTracker(t, TrackerConfig{MaxPerSlice: 4})
	must(t, tr.SetService(webService()))
	for i := range 10 {
		must(t, tr.SetPod(webPod(i)))
	}

	must(t, tr.Sync(0))
	step := func(what string, want []int, writes uint64, change func()) {
		t.Helper()
		before := tr.Stats().SliceWrites
		change()
		if got := sliceSizes(tr.get(t, "default/web")); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: sizes %v, want %v", what, got, want)
		}
		if got := tr.Stats().SliceWrites - before; got != writes {
			t.Errorf("%s: %d writes, want %d", what, got, writes)
		}
	}

	step("at first", []int{4, 4, 2}, 0, func() {})
	step("out of the first", []int{3, 4, 2}, 1, func() { must(t, tr.DeletePod("default/web-0000")) })
	step("out of the second", []int{3, 2, 2}, 2, func() {
		must(t, tr.DeletePod("default/web-0004"))
		must(t, tr.DeletePod("default/web-0005"))
	})

	step("in: the fullest that has room", []int{4, 2, 2}, 1, func() { must(t, tr.SetPod(webPod(10))) })
	step("the third empties and goes", []int{4, 2}, 2, func() {
		must(t, tr.DeletePod("default/web-0008"))
		must(t, tr.DeletePod("default/web-0009"))
	})

	name := tr.get(t, "default/web").Slices[0].Name
	step("all gone: one placeholder", []int{0}, 6, func() {
		for i := range 11 {
			must(t, tr.DeletePod(fmt.Sprintf("default/web-%04d", i)))
		}
	})

	if sl := tr.get(t, "default/web").Slices[0]; len(sl.Ports) != 0 || name == "" {
		t.Errorf("placeholder has ports %v", sl.Ports)
	}

	holder := tr.get(t, "default/web").Slices[0].Name
	step("the placeholder becomes the first slice", []int{1}, 1, func() { must(t, tr.SetPod(webPod(1))) })
	if got := tr.get(t, "default/web").Slices[0].Name; got != holder {
		t.Errorf("placeholder %s was not reused: %s", holder, got)
	}

	step("the port changes: the slice is rewritten, not replaced", []int{1}, 1, func() {
		s := webService()
		s.Ports[0].TargetPort = 9090
		must(t, tr.SetService(s))
	})

	if sl := tr.get(t, "default/web").Slices[0]; sl.Name != holder || sl.Ports[0].Port != 9090 {
		t.Errorf("slice is %+v", *sl)
	}
}

func TestReorderedPortsWriteNoSlice(t *testing.T) {
	tr := newTestTracker(t, TrackerConfig{})
	s := webService()
	s.Ports = []clusterparts.ServicePort{{Name: "a", Port: 80}, {Name: "b", Port: 81}}
	must(t, tr.SetService(s))
	must(t, tr.SetPod(webPod(1)))
	must(t, tr.Sync(0))
	before := tr.Stats().SliceWrites
	s.Ports = []clusterparts.ServicePort{s.Ports[1], s.Ports[0]}
	must(t, tr.SetService(s))
	if n := tr.Stats().SliceWrites - before; n != 0 || tr.get(t, "default/web").Ports[0].Name != "b" {
		t.Errorf("%d slices written", n)
	}
}

// Only slices of headless services are labelled headless, not those of a service that awaits its address.
func TestHeadlessLabel(t *testing.T) {
	for _, headless := range []bool{false, true} {
		tr := newTestTracker(t, TrackerConfig{})
		s := webService()
		s.VIPs, s.Headless = nil, headless
		must(t, tr.SetService(s))
		must(t, tr.Sync(0))
		if _, says := tr.get(t, s.Key()).Slices[0].Labels["service.kubernetes.io/headless"]; says != headless {
			t.Errorf("headless %v: the label is there: %v", headless, says)
		}
	}
}

func TestNodeComesLate(t *testing.T) {
	tr := newTestTracker(t, TrackerConfig{NeedNode: true})
	must(t, tr.SetService(webService()))
	must(t, tr.SetPod(webPod(1)))
	must(t, tr.Sync(0))
	if got := sliceSizes(tr.get(t, "default/web")); !reflect.DeepEqual(got, []int{0}) {
		t.Errorf("on an unknown node: %v", got)
	}

	must(t, tr.SetNode(clusterparts.Node{Name: "n1", Labels: clusterparts.Labels{clusterparts.LabelZone: "z"}}))
	if e := tr.get(t, "default/web").Slices[0].Endpoints; len(e) != 1 || e[0].Zone != "z" {
		t.Errorf("node known: %+v", e)
	}

	must(t, tr.DeleteNode("n1"))
	if got := sliceSizes(tr.get(t, "default/web")); !reflect.DeepEqual(got, []int{0}) {
		t.Errorf("node gone before its pod: %v", got)
	}
}

func TestRestartRewritesNothing(t *testing.T) {
	build := func(tr *Tracker, pods ...int) {
		must(t, tr.SetService(webService()))
		for _, i := range pods {
			must(t, tr.SetPod(webPod(i)))
		}
	}

	one := newTestTracker(t, TrackerConfig{MaxPerSlice: 2})
	build(one, 0, 1, 2, 3, 4)
	must(t, one.Sync(0))
	must(t, one.DeletePod("default/web-0001")) // so that the slice layout depends on history
	must(t, one.SetPod(webPod(5)))
	before := one.get(t, "default/web").Slices

	two := newTestTracker(t, TrackerConfig{MaxPerSlice: 2})
	build(two, 0, 2, 3, 4, 5)
	for _, sl := range before {
		must(t, two.SetSlice(*sl))
	}

	must(t, two.Sync(0))
	if n := two.Stats().SliceWrites; n != 0 {
		t.Errorf("%d slices written after a restart without a change", n)
	}

	for _, sl := range before {
		if after, ok := two.slices.Get(sl.Key()); !ok || !reflect.DeepEqual(*sl, after) {
			t.Errorf("slice %s is another after a restart", sl.Name)
		}
	}

	three := newTestTracker(t, TrackerConfig{MaxPerSlice: 2})
	build(three, 0, 2, 3, 4, 6)
	for _, sl := range before {
		must(t, three.SetSlice(*sl))
	}

	must(t, three.Sync(0))
	if n := three.Stats().SliceWrites; n != 1 {
		t.Errorf("%d slices written after a restart with one change, want 1", n)
	}

	w := newTrackerModel()
	w.services["default/web"] = webService()
	for _, i := range []int{0, 2, 3, 4, 6} {
		w.pods[webPod(i).Key()] = webPod(i)
	}

	w.check(t, three)
	if err := three.SetSlice(*before[0]); err != nil {
		t.Errorf("own slice after Sync: %v", err)
	}

	w.check(t, three)
}

func TestRefusedValueKeepsTheLastGoodOne(t *testing.T) {
	var log bytes.Buffer
	tr := newTestTracker(t, TrackerConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	must(t, tr.SetService(webService()))
	must(t, tr.SetPod(webPod(1)))
	must(t, tr.Sync(0))
	good := tr.get(t, "default/web")
	bad := webService()

	bad.Ports[0].Port = 0
	bad.VIPs = append(bad.VIPs, netip.MustParseAddr("10.96.0.11"))
	for range 2 {
		err := tr.SetService(bad)
		var fe *clusterparts.FieldError
		if !errors.As(err, &fe) || fe.Object != "Service default/web" {
			t.Fatalf("got %v", err)
		}
		if s := err.Error(); !strings.Contains(s, "spec.ports[0].port") || !strings.Contains(s, "spec.clusterIPs") {
			t.Errorf("both faults should be named: %v", err)
		}
	}

	pod := webPod(1)
	pod.Addrs = []netip.Addr{{}}
	if err := tr.SetPod(pod); err == nil {
		t.Error("a pod with an invalid address was taken")
	}

	slice := clusterparts.EndpointSlice{
		Namespace: "default",
		Name:      good.Slices[0].Name,
		Service:   "web",
		ManagedBy: "me",
	}
	if err := tr.SetSlice(slice); err == nil {
		t.Error("a slice with the name of the tracker's own was taken")
	}

	if !reflect.DeepEqual(tr.get(t, "default/web"), good) {
		t.Error("a refused value changed the service")
	}

	if n := tr.Stats().Refused; n != 4 {
		t.Errorf("%d refused, want 4", n)
	}
	if n := strings.Count(log.String(), "\n"); n != 3 {
		t.Errorf("%d log lines, want 3 (one a version):\n%s", n, log.String())
	}
}

func TestUnreadFieldsAreReported(t *testing.T) {
	var log bytes.Buffer
	tr, p := newTestTracker(t, TrackerConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))}), webPod(1)
	p.Unread = []string{"spec.later: unknown field"}
	must(t, errors.Join(tr.SetService(webService()), tr.SetPod(p), tr.SetPod(p), tr.Sync(0)))
	if s := tr.Stats(); s.Unread != 1 || s.Endpoints != 1 || strings.Count(log.String(), "spec.later") != 1 {
		t.Errorf("%+v\n%s", s, &log)
	}

	must(t, tr.SetPod(webPod(1)))
	if tr.Stats().Unread != 0 {
		t.Error("the pod still counts as unread")
	}
}

func TestInvalidFieldsDoNotFreezeRunningPod(t *testing.T) {
	tr, p := newTestTracker(t, TrackerConfig{}), webPod(1)
	must(t, errors.Join(tr.SetService(webService()), tr.SetPod(p), tr.Sync(0)))
	p.Node, p.Ready, p.Hostname, p.Labels["note"] = "n", false, "Not A Label", "x y"
	must(t, tr.SetPod(p))
	must(t, tr.SetNode(clusterparts.Node{
		Name:   "n",
		Labels: clusterparts.Labels{clusterparts.LabelZone: "z", "note": "x y"},
	}))

	e := tr.get(t, "default/web").Slices[0].Endpoints[0]
	if e.Ready || e.Zone != "z" || tr.Stats().Unread != 2 || p.Labels["note"] == "" {
		t.Errorf("%+v, %+v, the caller's labels: %v", e, tr.Stats(), p.Labels)
	}

	pending := p
	pending.Node, pending.Addrs, p.Namespace = "", nil, ""
	if tr.SetPod(pending) == nil || tr.SetPod(p) == nil {
		t.Error("an invalid pending pod, or one without a namespace, was taken")
	}
}

func TestCallersMayReuseTheirMaps(t *testing.T) {
	tr := newTestTracker(t, TrackerConfig{})
	s, p := webService(), webPod(1)
	must(t, tr.SetService(s))
	must(t, tr.SetPod(p))
	must(t, tr.Sync(0))
	p.Labels["app"] = "other"
	must(t, tr.SetPod(p))
	if got := sliceSizes(tr.get(t, "default/web")); !reflect.DeepEqual(got, []int{0}) {
		t.Errorf("a pod whose map was changed by its owner is still in: %v", got)
	}
}

func TestWatchPassesSyncedAndRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTestTracker(t, TrackerConfig{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		type ev = clusterparts.Event[clusterparts.Service]
		var got []ev
		var end error
		go func() {
			for e, err := range tr.Watch(ctx) {
				if err != nil {
					end = err
					return
				}
				got = append(got, e)
			}
		}()

		must(t, tr.SetService(webService()))
		must(t, tr.SetPod(webPod(1)))
		synctest.Sleep(time.Hour)
		if len(got) != 0 {
			t.Fatalf("before Sync: %v", got)
		}

		must(t, tr.Sync(7))
		synctest.Wait()
		if len(got) != 2 || got[0].Op != clusterparts.Put || len(got[0].Value.Slices[0].Endpoints) != 1 ||
			got[1].Op != clusterparts.Synced || got[1].Revision != 7 {
			t.Fatalf("after Sync: %v", got)
		}

		must(t, tr.Sync(9))
		synctest.Wait()
		if len(got) != 3 || got[2].Op != clusterparts.Progress || got[2].Revision != 9 {
			t.Fatalf("after the second Sync: %v", got)
		}

		must(t, tr.SetPod(webPod(1))) // the same again
		synctest.Wait()
		if len(got) != 3 {
			t.Fatalf("setting the same again is a change: %v", got[3:])
		}

		must(t, tr.DeleteService("default/web"))
		synctest.Wait()
		if len(got) != 4 || got[3].Op != clusterparts.Delete || got[3].Key != "default/web" {
			t.Fatalf("after DeleteService: %v", got)
		}

		cancel()
		synctest.Wait()
		if !errors.Is(end, context.Canceled) {
			t.Errorf("the watch ended with %v", end)
		}
	})
}

func TestTrackerConfig(t *testing.T) {
	_, err := NewTracker(TrackerConfig{MaxPerSlice: 1001, ManagedBy: "a b"})
	if err == nil || !strings.Contains(err.Error(), "MaxPerSlice") || !strings.Contains(err.Error(), "ManagedBy") {
		t.Errorf("got %v", err)
	}
}

// BenchmarkOnePod measures a readiness change of one pod. The cost should not grow with the size of the service.
func BenchmarkOnePod(b *testing.B) {
	for _, n := range []int{100, 1000, 5000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			tr := newTestTracker(b, TrackerConfig{})
			must(b, tr.SetService(webService()))

			pods := make([]clusterparts.Pod, n)
			for i := range pods {
				pods[i] = webPod(i)
				must(b, tr.SetPod(pods[i]))
			}

			must(b, tr.Sync(0))
			b.ReportAllocs()

			i := 0
			for b.Loop() {
				p := &pods[i%n]
				p.Ready = !p.Ready
				if err := tr.SetPod(*p); err != nil {
					b.Fatal(err)
				}
				i++
			}
		})
	}
}
