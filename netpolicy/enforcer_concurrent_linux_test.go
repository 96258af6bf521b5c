package netpolicy

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// After concurrent calls, some of them cancelled, the kernel holds exactly the last policies, the pinned pods and the
// cached names.
func TestConcurrentCalls(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for seed := range scale.Seeds(t, 2) {
		ns := nstest.NewWithNetfilter(t).Host("node1").Path()
		e := openEnforcer(t, Config{NetNS: ns, Node: "node1", KeepEstablished: seed%2 == 0, OnClose: Remove})
		tr := newTracker(t, TrackerConfig{})
		g := newGenerator(seed)

		w, o := g.world(), g.objects()
		for _, n := range w.Namespaces {
			must(t, tr.SetNamespace(n))
		}

		for _, n := range w.Nodes {
			must(t, tr.SetNode(n))
		}

		for _, p := range o.Policies {
			must(t, tr.SetPolicy(p))
		}

		for _, p := range o.ClusterPolicies {
			must(t, tr.SetClusterPolicy(p))
		}

		must(t, tr.Sync(1), e.Apply(t.Context(), tr.Policies()))
		var wg sync.WaitGroup
		caller := func(n uint64, call func(ctx context.Context, g *generator) error) {
			wg.Go(func() {
				g := newGenerator(seed<<8 | n)
				for range 60 {
					ctx, cancel := t.Context(), func() {}
					if g.chance(20) { // an impatient caller
						ctx, cancel = context.WithTimeout(ctx, time.Duration(rand.IntN(int(time.Millisecond))))
					}
					if err := call(ctx, g); err != nil && ctx.Err() == nil {
						t.Errorf("seed %d: %v", seed, err)
					}
					cancel()
				}
			})
		}

		caller(1, func(ctx context.Context, g *generator) error {
			if err := tr.SetPod(g.pod(g.IntN(g.pods))); err != nil {
				return err
			}
			if g.chance(20) {
				_ = tr.SetPolicy(g.policy(g.IntN(5)))
			}
			return e.Apply(ctx, tr.Policies())
		})

		caller(2, func(ctx context.Context, g *generator) error {
			p := g.pod(g.IntN(g.pods))
			if g.chance(40) || len(p.Addrs) == 0 {
				return e.Forget(ctx, p.Key())
			}

			p.Node, p.HostNetwork, p.Finished = "node1", false, false // Add refuses the others
			return e.Add(ctx, p)
		})

		for n := range uint64(2) {
			caller(3+n, func(ctx context.Context, g *generator) error {
				for x := range g.resolved() {
					err := e.Resolved(ctx, x.domain, []netip.Addr{x.addr}, time.Duration(g.IntN(2))*time.Hour)
					if err != nil {
						return err
					}
				}
				return nil
			})
		}

		wg.Wait()
		for young := true; young; time.Sleep(10 * time.Millisecond) { // wait for short-lived names to expire
			e.mu.Lock()
			next := e.names.earliestExpiry()
			e.mu.Unlock()
			young = !next.IsZero() && time.Until(next) < time.Minute
		}

		if seed%3 != 1 {
			must(t, e.Apply(t.Context(), tr.Policies()))
		} else { // any commit also applies the changes of cancelled calls
			must(t, e.Forget(t.Context(), "no/pod"))
		}

		e.mu.Lock()
		known := map[domainAddr]bool{}
		for x := range e.names.entries {
			known[x] = true
		}

		want := compileForKernel(e.policies.withOverlay(e.pinnedPods(), known), e.target)
		e.mu.Unlock()
		conn, err := nft.Open(nft.Config{NetNS: ns, Table: nft.PolicyTable})
		must(t, err)
		have, err := conn.Read(t.Context())
		must(t, err, conn.Close())
		if d := nft.Diff(withoutLocalSets(have), want); !d.Empty() {
			t.Fatalf("seed %d: the kernel would take\n%.3000s", seed, d)
		}
	}
}
