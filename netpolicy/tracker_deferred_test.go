package netpolicy

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestDeferredPodsChangeNoResult(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 0))
		rarely := func() bool { return r.IntN(5) == 0 }
		addr := func() netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(r.IntN(5))}) }
		lazy, _ := NewTracker(TrackerConfig{})
		eager, _ := NewTracker(TrackerConfig{})
		eager.Policies()

		for step := range 40 {
			p := clusterparts.Pod{
				Namespace:   fmt.Sprint("ns", r.IntN(2)),
				Name:        fmt.Sprint("p", r.IntN(3)),
				Addrs:       []netip.Addr{addr()},
				HostNetwork: rarely(),
				Finished:    rarely(),
				Terminating: rarely(),
				Ports:       []clusterparts.PodPort{{Name: "http", Port: 80}},
			}
			if rarely() {
				p.Hostname = "h"
			}

			deletes, from, to := rarely(), netip.AddrPortFrom(addr(), 1), netip.AddrPortFrom(addr(), 80)
			observe := func(tr *Tracker) string {
				err := errors.Join(tr.SetPod(p), tr.Sync(0))
				if deletes {
					err = errors.Join(err, tr.DeletePod(p.Key()))
				}

				if step == 30 {
					var denyAll NetworkPolicy
					err = errors.Join(err, denyAll.UnmarshalJSON(
						[]byte(`{"metadata":{"namespace":"ns0","name":"p"},"spec":{"podSelector":{}}}`),
					))
					err = errors.Join(err, tr.SetPolicy(denyAll))
				}

				if err != nil {
					t.Fatal(err)
				}

				return fmt.Sprint(tr.Stats(), tr.Admit(t.Context(), from, to, clusterparts.TCP))
			}

			if got, want := observe(lazy), observe(eager); got != want || (lazy.deferred != nil) != (step < 30) {
				t.Fatalf("seed %d, step %d: %s, want %s", seed, step, got, want)
			}
		}
	}
}
