package proxy

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Each key belongs to a claimant of the best rank, and rollBackChange restores owners and the order of rivals.
func TestClaims(t *testing.T) {
	services := []*serviceEntry{{}, {}, {}, {}, {}}
	rank := func(k frontendKey, s *serviceEntry) int { return slices.Index(services, s) * int(k.addr.Port()+1) % 3 }
	for seed := range scale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(1, seed))
		c, wants := newClaimSet(), map[frontendKey]map[*serviceEntry]bool{}
		for range 30 {
			owner := maps.Clone(c.owners)
			rivals := maps.Clone(c.rivals)

			before := map[frontendKey]map[*serviceEntry]bool{}
			for k, who := range wants {
				before[k] = maps.Clone(who)
			}

			c.beginChange()
			for range r.IntN(4) {
				k := frontendKey{addr: netip.AddrPortFrom(netip.IPv6Loopback(), uint16(r.IntN(3)))}
				s := services[r.IntN(len(services))]
				had := c.owners[k]
				var touched []*serviceEntry
				if wants[k] == nil {
					wants[k] = map[*serviceEntry]bool{}
				}

				if r.IntN(2) == 0 {
					touched = c.addClaim(k, s, rank, []*serviceEntry{s})
					wants[k][s] = true
				} else {
					touched = c.removeClaim(k, s, rank, []*serviceEntry{s})
					delete(wants[k], s)
				}

				now := c.owners[k]
				if now != had && (had != nil && !slices.Contains(touched, had) ||
					now != nil && !slices.Contains(touched, now)) {
					t.Fatalf("seed %d: %v went from %p to %p, touched are %v", seed, k, had, now, touched)
				}
			}

			for k, who := range wants {
				o := c.owners[k]
				for s := range who {
					if !who[o] || rank(k, s) < rank(k, o) {
						t.Fatalf("seed %d: %p has %v, wanted by %v", seed, o, k, who)
					}
				}
				if len(who) == 0 && o != nil {
					t.Fatalf("seed %d: %p has %v, which nobody wants", seed, o, k)
				}
			}

			if r.IntN(3) == 0 {
				c.rollBackChange()
				if !maps.Equal(c.owners, owner) || !maps.EqualFunc(c.rivals, rivals, slices.Equal) {
					t.Fatalf("seed %d: after Undo %v and %v, want %v and %v", seed, c.owners, c.rivals, owner, rivals)
				}
				wants = before
			}
		}
	}
}
