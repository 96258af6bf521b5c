package service

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func liveHeapBytes() uint64 { return uint64(leak.HeapBytes()) }

// largePod is pod i of 250,000, 25 in each of 10,000 services, with the labels that a Deployment gives.
func largePod(i int) clusterparts.Pod {
	app := fmt.Sprintf("app-%d", i/25)
	return clusterparts.Pod{
		Namespace: fmt.Sprintf("team-%d", i/25%100),
		Name:      fmt.Sprintf("%s-6d4cf56db6-%05d", app, i),
		Node:      fmt.Sprintf("node-%d", i/50),
		Labels:    clusterparts.Labels{"app": app, "pod-template-hash": "6d4cf56db6"},
		Ready:     true,
		Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})},
	}
}

func newLargeTracker(t testing.TB, services int) *Tracker {
	tr := newTestTracker(t, TrackerConfig{})
	for i := range services {
		must(t, tr.SetService(clusterparts.Service{
			Namespace: fmt.Sprintf("team-%d", i%100),
			Name:      fmt.Sprintf("app-%d", i),
			Selector:  clusterparts.Labels{"app": fmt.Sprintf("app-%d", i)},
			VIPs:      []netip.Addr{netip.AddrFrom4([4]byte{172, 16, byte(i >> 8), byte(i)})},
			Ports:     []clusterparts.ServicePort{{Name: "http", Port: 80, TargetPort: 8080}},
		}))
	}

	for i := range services * 25 {
		must(t, tr.SetPod(largePod(i)))
	}

	must(t, tr.Sync(0))
	return tr
}

// 250,000 endpoints of 10,000 services use at most 150 MB. Smaller scales test as few as a tenth of them.
func TestTrackerIsSmall(t *testing.T) {
	services := max(1000, min(10000, scale.N(1000))) // with fewer, fixed overhead would skew the result
	before := liveHeapBytes()
	tr := newLargeTracker(t, services)
	each := (liveHeapBytes() - before) / uint64(services*25)
	t.Logf("%d bytes an endpoint", each)
	if each > 150e6/250000 {
		t.Errorf("%d bytes an endpoint, at most 600", each)
	}

	if st := tr.Stats(); st.Endpoints != services*25 {
		t.Errorf("%+v", st)
	}
}

// BenchmarkLarge measures a pod update, and the tracker's memory, at 10,000 services and 250,000 endpoints.
func BenchmarkLarge(b *testing.B) {
	before := liveHeapBytes()
	tr := newLargeTracker(b, 10000)
	defer b.ReportMetric(float64(liveHeapBytes()-before)/1e6, "MB")

	b.ReportAllocs()
	i := 0
	for b.Loop() {
		p := largePod(i * 7919 % 250000)
		p.Ready = i/250000%2 == 1
		if err := tr.SetPod(p); err != nil {
			b.Fatal(err)
		}
		i++
	}
}
