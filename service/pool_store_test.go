package service

import (
	"errors"
	"fmt"
	"math/rand"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Two pools propose addresses from one small range, and a put-if-absent store arbitrates. No address ever has two
// committed owners, and every owner eventually gets one.
func TestTwoPoolsOverOneStore(t *testing.T) {
	lost := uint64(0)
	for seed := range scale.Seeds(t, 300) {
		r := rand.New(rand.NewSource(int64(seed)))
		store := map[string]Claim{}
		log := []func(*Pool){} // what followers see, in order
		pools := [2]*Pool{}
		seen := [2]int{}

		for i := range pools {
			p, err := NewPool(PoolConfig{
				Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/27")},
				Seed:     seed*2 + uint64(i) + 1,
			})
			must(t, err)
			pools[i] = p
		}

		follow := func(i int) {
			if seen[i] < len(log) {
				log[seen[i]](pools[i])
				seen[i]++
			}
		}

		type want struct {
			in    int
			owner string
			addr  netip.Addr // proposed, not committed
		}

		var todo []*want
		for i := range 30 {
			todo = append(todo, &want{in: i % 2, owner: fmt.Sprint("o", i)})
		}

		for len(todo) > 0 {
			switch r.Intn(3) {
			case 0:
				follow(r.Intn(2))
			default:
				i := r.Intn(len(todo))
				w := todo[i]
				p := pools[w.in]
				if !w.addr.IsValid() {
					a, err := p.Take(w.owner)
					if err != nil {
						t.Fatalf("seed %d: %v", seed, err)
					}
					w.addr = a
					break
				}

				c := Claim{Owner: w.owner, Addr: w.addr}
				w.addr = netip.Addr{}
				if _, no := store[c.Key()]; no { // lost
					p.Free(w.owner)
					for seen[w.in] < len(log) {
						follow(w.in)
					}
					break
				}

				store[c.Key()] = c
				log = append(log, func(p *Pool) { must(t, p.SetClaim(c)) })
				todo = slices.Delete(todo, i, i+1)
			}
		}

		for i := range pools {
			for seen[i] < len(log) {
				follow(i)
			}
			if got := pools[i].Stats(); got.Addrs != 30 || got.Proposed != 0 {
				t.Fatalf("seed %d: %+v", seed, got)
			}
			lost += pools[i].Stats().Lost
		}
	}

	if lost == 0 {
		t.Error("no proposal was ever lost: the test shows nothing")
	}
}

// Proposals of identically configured pools are either equal or disjoint, so a store with one claim per Key never has
// two claims for an address.
func TestNothingOverlapsInAStore(t *testing.T) {
	ten := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/16")}
	for length, refused := range map[int][]string{
		0:  {"10.0.0.0/24", "10.0.0.1/32"},
		24: {"10.0.0.0/25", "10.0.0.0/23", "10.0.0.1"},
	} {
		p, err := NewPool(PoolConfig{Prefixes: ten, PrefixBits: length})
		must(t, err)
		for _, key := range refused {
			c, _ := parseClaimKey(key)
			c.Owner = "x"
			var fe *clusterparts.FieldError

			err := p.TakeClaim(c)
			if !errors.Is(err, ErrOutside) || !strings.Contains(err.Error(), "gives only "+p.describeKind()) {
				t.Errorf("%s of a pool of /%d: %v", key, length, err)
			}

			if err := p.SetClaim(c); !errors.As(err, &fe) {
				t.Errorf("%s committed, in a pool of /%d: %v", key, length, err)
			}
		}
	}

	for _, c := range []struct {
		bits     int
		prefixes []netip.Prefix
		path     string
	}{
		{15, ten, "PrefixBits"}, {32, ten, "PrefixBits"}, {-1, ten, "PrefixBits"},
		{24, append(ten, netip.MustParsePrefix("fd00::/16")), "Prefixes[1]"},
	} {
		var fe *clusterparts.FieldError
		_, err := NewPool(PoolConfig{Prefixes: c.prefixes, PrefixBits: c.bits})
		if !errors.As(err, &fe) || fe.Path != c.path {
			t.Errorf("%v in /%d: %v", c.prefixes, c.bits, err)
		}
	}
}

// A watch may skip a short-lived claim, so the caller that deletes it also frees it.
func TestClaimsThatNoWatchShows(t *testing.T) {
	p := newTestPool(t, "10.0.0.0/29")
	stays, err := p.Take("stays")
	must(t, err)

	for i := range 20 {
		c := Claim{Owner: fmt.Sprint("o", i%2)}
		c.Addr, err = p.Take(c.Owner)
		must(t, err)

		if i%3 == 0 { // the watch has already reported a new owner
			must(t, p.SetClaim(Claim{Owner: "other", Addr: c.Addr}))
			p.FreeClaim(c)
			if o, _ := p.Owner(c); o != "other" {
				t.Fatalf("%s is held by %q", c.Addr, o)
			}
			must(t, p.DeleteClaim(c.Key()))
		}

		p.FreeClaim(c)
		p.FreeClaim(Claim{Owner: "o", Addr: stays})
		if st := p.Stats(); st.Addrs != 1 || st.Proposed != 1 {
			t.Fatalf("round %d: %+v", i, st)
		}
	}
}

func TestCommittedClaimsReplaceProposals(t *testing.T) {
	p := newTestPool(t, "10.0.0.0/24")
	a, err := p.Take("mine")
	must(t, err)
	must(t, p.SetClaim(Claim{Owner: "theirs", Addr: a}))
	if o, _ := p.Owner(Claim{Addr: a}); o != "theirs" {
		t.Errorf("%s is held by %s", a, o)
	}

	b, err := p.Take("mine")
	must(t, err)
	if a == b {
		t.Errorf("%s proposed again", a)
	}

	must(t, p.DeleteClaim(b.String()))
	if o, _ := p.Owner(Claim{Addr: b}); o != "mine" {
		t.Error("deleting a claim that was never committed took a proposal back")
	}

	must(t, p.SetClaim(Claim{Owner: "mine", Addr: b}))
	if st := p.Stats(); st.Lost != 1 || st.Proposed != 0 || st.Addrs != 2 {
		t.Errorf("%+v", st)
	}

	must(t, p.DeleteClaim(a.String()))
	must(t, p.DeleteClaim(a.String()))
	must(t, p.DeleteClaim("nonsense"))
	if st := p.Stats(); st.Addrs != 1 {
		t.Errorf("%+v", st)
	}

	must(t, p.SetClaim(Claim{Owner: "theirs", Addr: b})) // it changed hands in the store
	if o, _ := p.Owner(Claim{Addr: b}); o != "theirs" {
		t.Errorf("%s is held by %s", b, o)
	}

	var fe *clusterparts.FieldError
	if err := p.SetClaim(Claim{Owner: "net", Prefix: netip.PrefixFrom(b, 28).Masked()}); !errors.As(err, &fe) {
		t.Errorf("a committed prefix over a committed address: %v", err)
	}
	if err := p.SetClaim(Claim{Owner: "x", Addr: netip.MustParseAddr("10.0.1.1")}); !errors.As(err, &fe) {
		t.Errorf("outside: %v", err)
	}
}
