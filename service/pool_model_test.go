package service

import (
	"errors"
	"fmt"
	"math/rand"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// poolModel is a pool as a plain list of claims.
type poolModel struct {
	prefixes []netip.Prefix
	length   int // of allocated prefixes; 0 for addresses
	first    uint16
	last     uint16
	held     []Claim
}

func (m *poolModel) conflict(c Claim) (Claim, bool) {
	for _, h := range m.held {
		switch {
		case c.Port != 0 && h.Port == c.Port,
			c.Port == 0 && h.Port == 0 && asPrefix(c).Overlaps(asPrefix(h)):
			return h, true
		}
	}
	return Claim{}, false
}

func asPrefix(c Claim) netip.Prefix {
	if c.Prefix.IsValid() {
		return c.Prefix
	}
	return netip.PrefixFrom(c.Addr, c.Addr.BitLen())
}

func (m *poolModel) freeAddr(v6 bool) bool {
	for _, pre := range m.prefixes {
		if pre.Addr().Is6() != v6 {
			continue
		}
		for a := pre.Addr().Next(); pre.Contains(a) && (v6 || pre.Contains(a.Next())); a = a.Next() {
			if _, no := m.conflict(Claim{Addr: a}); !no {
				return true
			}
		}
	}

	return false
}

func (m *poolModel) freePrefix() bool {
	for _, pre := range m.prefixes {
		for a := pre.Addr(); pre.Contains(a); a = a.Next() {
			b := netip.PrefixFrom(a, m.length).Masked()
			if _, no := m.conflict(Claim{Prefix: b}); !no {
				return true
			}
		}
	}
	return false
}

func (m *poolModel) free(owner string) {
	m.held = slices.DeleteFunc(m.held, func(h Claim) bool { return h.Owner == owner })
}

func (m *poolModel) of(owner string, match func(Claim) bool) (Claim, bool) {
	for _, h := range m.held {
		if h.Owner == owner && match(h) {
			return h, true
		}
	}
	return Claim{}, false
}

func TestPoolAgainstModel(t *testing.T) {
	for seed := range scale.Seeds(t, 150) {
		r := rand.New(rand.NewSource(int64(seed)))
		m := &poolModel{first: 100, last: 107}
		for _, s := range [][]string{
			{"10.0.0.0/28", "10.0.1.0/29"},
			{"fd00::/123"},
			{"255.255.255.224/27", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffe0/123"},
			{"0.0.0.0/27"},
		}[r.Intn(4)] {
			m.prefixes = append(m.prefixes, netip.MustParsePrefix(s))
		}

		width := m.prefixes[0].Addr().BitLen()
		if r.Intn(3) == 0 && m.prefixes[len(m.prefixes)-1].Addr().BitLen() == width {
			m.length = width - 1 - r.Intn(3)
		}

		p, err := NewPool(PoolConfig{
			Prefixes:   m.prefixes,
			PrefixBits: m.length,
			Ports:      [2]uint16{m.first, m.last},
			Seed:       seed + 1,
		})

		must(t, err)
		if r.Intn(2) == 0 { // the same as a range without a bitmap
			for _, rg := range p.ranges {
				rg.used = nil
			}
		}

		for step := range 200 {
			fail := func(format string, args ...any) {
				t.Helper()
				t.Fatalf("seed %d step %d: %s", seed, step, fmt.Sprintf(format, args...))
			}

			owner := fmt.Sprintf("o%d", r.Intn(12))
			switch r.Intn(7) {
			case 0, 1:
				v6 := m.prefixes[r.Intn(len(m.prefixes))].Addr().Is6()
				a, err := p.TakeFamily(owner, v6)
				if m.length != 0 {
					if !errors.Is(err, ErrOutside) {
						fail("an address from a pool of prefixes: %v, %v", a, err)
					}
					break
				}

				had, idem := m.of(owner, func(c Claim) bool { return c.Addr.IsValid() && c.Addr.Is6() == v6 })
				c := Claim{Owner: owner, Addr: a}
				switch {
				case idem:
					if _, mine := m.of(owner, func(h Claim) bool { return h == c }); err != nil || !mine {
						fail("%s has %v and got %v, %v", owner, had, a, err)
					}
				case err != nil:
					if !errors.Is(err, ErrExhausted) || m.freeAddr(v6) {
						fail("%v, but there is a free address", err)
					}
				default:
					if h, no := m.conflict(c); no {
						fail("%s given out, held: %+v", a, h)
					}
					if p.checkAllocatable(c) != nil {
						fail("%s given out", a)
					}
					m.held = append(m.held, c)
				}
			case 2:
				b, err := p.TakePrefix(owner)
				c := Claim{Owner: owner, Prefix: b}

				had, idem := m.of(owner, func(c Claim) bool { return c.Prefix.IsValid() })
				h, no := m.conflict(c)
				switch {
				case m.length == 0:
					if !errors.Is(err, ErrOutside) {
						fail("a prefix from a pool of addresses: %v, %v", b, err)
					}
				case idem:
					if err != nil || !slices.Contains(m.held, c) {
						fail("%s has %v and got %v, %v", owner, had, b, err)
					}
				case err != nil:
					if !errors.Is(err, ErrExhausted) || m.freePrefix() {
						fail("%v, but there is a free prefix", err)
					}
				case no || b.Bits() != m.length || p.checkAllocatable(c) != nil:
					fail("%s given out, held: %+v", b, h)
				default:
					m.held = append(m.held, c)
				}
			case 3:
				n, err := p.TakePort(owner)
				had, idem := m.of(owner, func(c Claim) bool { return c.Port != 0 })

				c := Claim{Owner: owner, Port: n}
				_, no := m.conflict(c)
				switch {
				case idem:
					if err != nil || !slices.Contains(m.held, c) {
						fail("%s has %v and got %v, %v", owner, had, n, err)
					}
				case err != nil && !errors.Is(err, ErrExhausted), err == nil && (no || n < m.first || n > m.last):
					fail("port %d, %v", n, err)
				case err == nil:
					m.held = append(m.held, c)
				}
			case 4:
				p.Free(owner)
				m.free(owner)
			case 5: // request a specific value
				pre := m.prefixes[r.Intn(len(m.prefixes))]
				a := pre.Addr()
				for range r.Intn(34) {
					a = a.Next()
				}

				c := Claim{Owner: owner, Addr: a}
				if r.Intn(3) == 0 {
					c = Claim{Owner: owner, Port: 99 + uint16(r.Intn(10))}
				} else if !a.IsValid() {
					break
				} else if r.Intn(2) == 0 {
					c = Claim{Owner: owner, Prefix: netip.PrefixFrom(a, a.BitLen()-1-r.Intn(3)).Masked()}
				}

				err := p.TakeClaim(c)
				h, no := m.conflict(c)
				switch {
				case errors.Is(err, ErrOutside):
				case c.Port == 0 && c.Prefix.IsValid() != (m.length != 0), c.Prefix.IsValid() &&
					c.Prefix.Bits() != m.length:
					fail("%+v given out of a pool of /%d: %v", c, m.length, err)
				case no && h == c:
					if err != nil {
						fail("%+v again: %v", c, err)
					}
				case no != errors.Is(err, ErrTaken):
					fail("%+v: %v, held: %v %+v", c, err, no, h)
				case err == nil:
					m.held = append(m.held, c)
				}
			case 6: // through a snapshot
				s := p.Snapshot()
				must(t, p.Restore(s))
				if !reflect.DeepEqual(s, p.Snapshot()) {
					fail("another snapshot after Restore")
				}

				var bad []Claim
				bad = append(bad, Claim{Owner: "a", Port: m.first}, Claim{Owner: "b", Port: m.first})
				if err := p.Restore(bad); !errors.Is(err, ErrTaken) || !reflect.DeepEqual(s, p.Snapshot()) {
					fail("a bad snapshot: %v, and it changed the pool: %v", err, !reflect.DeepEqual(s, p.Snapshot()))
				}
			}

			got, want := p.Snapshot(), slices.Clone(m.held)
			slices.SortFunc(got, compareClaims)
			slices.SortFunc(want, compareClaims)
			if !slices.Equal(got, want) {
				fail("holds\n%v, want\n%v", got, want)
			}
		}
	}
}
