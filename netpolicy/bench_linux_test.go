package netpolicy

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// BenchmarkKernelLabelChange measures the time from a pod's label change to the kernel commit.
func BenchmarkKernelLabelChange(b *testing.B) {
	s := newSite(b)
	e := openEnforcer(b, Config{NetNS: s.router.Path(), OnClose: Remove})

	w, o := bigWorld(b, 10000, 10000)
	tr := newTracker(b, TrackerConfig{})
	for _, n := range w.Namespaces {
		must(b, tr.SetNamespace(n))
	}

	for _, p := range o.Policies {
		must(b, tr.SetPolicy(p))
	}

	for _, p := range w.Pods {
		must(b, tr.SetPod(p))
	}

	must(b, tr.Sync(1))
	p := tr.Policies()
	start := time.Now()
	must(b, e.Apply(b.Context(), p))
	b.Logf("%d elements loaded in %v", e.Stats().Elements, time.Since(start))

	var took []time.Duration
	for i := 0; b.Loop(); i++ {
		p := w.Pods[i%10000]
		p.Labels = clusterparts.Labels{"app": fmt.Sprint("a", (i/100+i/10000+1)%100)}
		start := time.Now()
		must(b, tr.SetPod(p), e.Apply(b.Context(), tr.Policies()))
		took = append(took, time.Since(start))
	}

	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Microseconds()), "µs-p50")
}

// BenchmarkKernelConnect is a TCP connect between two pods under policy, and with no table at all.
func BenchmarkKernelConnect(b *testing.B) {
	for _, policies := range []int{0, 10, 10000} {
		b.Run(fmt.Sprint(policies), func(b *testing.B) {
			s := newSite(b)
			e := openEnforcer(b, Config{NetNS: s.router.Path(), OnClose: Remove})
			if policies > 0 {
				w, o := bigWorld(b, policies, policies)
				w.Namespaces = append(w.Namespaces, clusterparts.Namespace{Name: "n1x"})
				for i := range 2 {
					p := sitePod(i, fmt.Sprint("s", i))
					p.Namespace = "n1x"
					p.Addrs = p.Addrs[:1]
					w.Pods = slices.DeleteFunc(w.Pods, func(q clusterparts.Pod) bool {
						return q.Addrs[0] == p.Addrs[0]
					})
					w.Pods = append(w.Pods, p)
				}

				own := onlyFrom(b, "s0", "s1")
				own.Namespace = "n1x"
				must(b, e.Apply(b.Context(), mustNew(b, w, append(o.Policies, own)...)))
			}

			f := tcpFlow(addrs4[17], addrs4[16], 80)
			var took []time.Duration
			for b.Loop() {
				start := time.Now()
				c, err := s.hosts[f.Src.Addr()].DialContext(b.Context(), "tcp", f.Dst.String())
				must(b, err)
				took = append(took, time.Since(start))
				c.Close()
			}

			slices.Sort(took)
			b.ReportMetric(float64(took[len(took)/2].Microseconds()), "µs-p50")
		})
	}
}
