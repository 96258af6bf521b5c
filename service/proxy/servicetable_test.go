package proxy

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// After a failed Delete the service still owns its address.
func TestFailedDeleteKeepsOwner(t *testing.T) {
	p, f := openFake(t, Config{})
	a, b := namedService("a", "10.96.0.1"), namedService("b", "10.96.0.1")
	if err := p.Set(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	if err := p.Set(t.Context(), b); !isRejection(err) {
		t.Fatalf("b has a's address: %v", err)
	}

	no := errors.New("no")
	f.fail = no
	if err := p.Delete(t.Context(), a.Key()); !errors.Is(err, no) {
		t.Fatal(err)
	}
	if err := p.Set(t.Context(), b); !isRejection(err) {
		t.Errorf("b has a's address, which was not deleted: %v", err)
	}

	wantNames(t, f, "a")
	if err := p.Delete(t.Context(), a.Key()); err != nil {
		t.Fatal(err)
	}

	wantNames(t, f, "b")
	wantApplied(t, p, f)
}

// Random services compete for a few addresses, in changes that succeed, fail or are deferred. Each address is always
// served for one of its claimants, virtual IPs first, and the table knows what was applied.
func TestAddressOwnership(t *testing.T) {
	no := errors.New("no")
	for seed := range scale.Seeds(t, 600) {
		r := rand.New(rand.NewPCG(9, seed))
		p, f := openFake(t, Config{External: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}})

		m := claimModel{r: r, want: map[string]clusterparts.Service{}}
		held := false
		for range 25 {
			f.fail = nil
			if r.IntN(5) == 0 {
				f.fail = no
			}

			next, err := maps.Clone(m.want), error(nil)
			deferred := r.IntN(6) == 0
			switch r.IntN(5) {
			case 0:
				key := fmt.Sprint("default/s", r.IntN(5))
				delete(next, key)
				err = p.deleteService(t.Context(), key, deferred)
			case 1:
				deferred = false
				clear(next)
				err = p.Apply(t.Context(), m.services(next, 3))
			default:
				err = p.setServices(t.Context(), m.services(next, 1+r.IntN(3)), deferred)
			}

			if err != nil && !isRejection(err) && !errors.Is(err, no) {
				t.Fatal(err)
			}
			if !errors.Is(err, no) {
				m.want, held = next, deferred || held && f.fail != nil // a no-op does not reach the data plane
			}

			wantApplied(t, p, f)
			if !held {
				m.check(t, f)
			}
			if t.Failed() {
				t.Fatalf("seed %d", seed)
			}
		}

		p.Close()
	}
}

type claimModel struct {
	r    *rand.Rand
	want map[string]clusterparts.Service
}

// services adds n random services to all.
func (m *claimModel) services(all map[string]clusterparts.Service, n int) (out []clusterparts.Service) {
	for range n {
		s := clusterparts.Service{
			Namespace: "default",
			Name:      fmt.Sprint("s", m.r.IntN(5)),
			Ports:     []clusterparts.ServicePort{{Port: 80}},
		}
		for _, to := range []*[]netip.Addr{&s.VIPs, &s.LoadBalancerIPs, &s.ExternalIPs} {
			if m.r.IntN(2) == 0 {
				*to = append(*to, netip.AddrFrom4([4]byte{10, 96, 0, byte(m.r.IntN(4))}))
			}
		}

		if m.r.IntN(2) == 0 {
			s.ExternalPolicy = clusterparts.PolicyLocal
		}

		all[s.Key()], out = s, append(out, s)
	}

	return out
}

func (m *claimModel) check(t *testing.T, f *fakePlane) {
	t.Helper()
	wanted, vips := map[netip.Addr]map[string]bool{}, map[netip.Addr]bool{}
	for key, s := range m.want {
		for i, list := range [][]netip.Addr{s.VIPs, s.LoadBalancerIPs, s.ExternalIPs} {
			for _, a := range list {
				if wanted[a] == nil {
					wanted[a] = map[string]bool{}
				}
				wanted[a][key], vips[a] = true, vips[a] || i == 0
			}
		}
	}

	served := map[netip.Addr]bool{}
	for k, x := range f.have {
		a := k.addr.Addr()
		served[a] = true
		if !wanted[a][x.service] || vips[a] && x.published {
			t.Errorf("%v is served for %s, VIP: %v; %v want it", k, x.service, !x.published, wanted[a])
		}
		if inside := f.have[k.claimKey()]; inside.service != x.service {
			t.Errorf("%v is served for %s, others there for %q", k, x.service, inside.service)
		}
	}

	if len(served) != len(wanted) {
		t.Errorf("served are %v, wanted %v", served, wanted)
	}
}

// If two services claim a frontend, the second gets it when the first releases it.
func TestAddressConflict(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{})
	ctx := t.Context()

	owner := func() string {
		return f.have[frontendKey{proto: clusterparts.TCP, addr: netip.MustParseAddrPort("10.96.0.1:80")}].service
	}

	if err := p.Set(ctx, namedService("b", "10.96.0.1")); err != nil {
		t.Fatal(err)
	}

	for _, n := range []string{"a", "c"} {
		var fe *clusterparts.FieldError
		err := p.Set(ctx, namedService(n, "10.96.0.1"))
		if !errors.As(err, &fe) || !strings.Contains(fe.Reason, "default/b") {
			t.Errorf("%s: %v, want a FieldError that names b", n, err)
		}
	}

	for range 2 {
		err := p.Apply(ctx, []clusterparts.Service{
			namedService("a", "10.96.0.1"),
			namedService("c", "10.96.0.1"),
			namedService("b", "10.96.0.1"),
		})
		if !isRejection(err) {
			t.Errorf("Apply: %v", err)
		}

		if owner() != "default/b" {
			t.Errorf("Apply gave it to %s", owner())
		}
	}

	if err := p.Set(ctx, namedService("b", "10.96.0.2")); err != nil { // it moves
		t.Fatal(err)
	}

	if owner() != "default/a" {
		t.Errorf("after b let go it is %q's", owner())
	}

	if err := p.Delete(ctx, "default/a"); err != nil {
		t.Fatal(err)
	}

	if owner() != "default/c" {
		t.Errorf("after a went it is %q's", owner())
	}

	if err := p.Set(ctx, namedService("a", "10.96.0.1")); !isRejection(err) {
		t.Error(err)
	}
	if err := p.Delete(ctx, "default/a"); err != nil { // no longer wants it
		t.Fatal(err)
	}
	if err := p.Delete(ctx, "default/c"); err != nil {
		t.Fatal(err)
	}

	if owner() != "" {
		t.Errorf("nobody wants it, and it is %s's", owner())
	}
}

// A service that lists another's virtual IP as an external IP gets its other addresses, and that one only once it is no
// longer a VIP.
func TestVIPsComeFirst(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{
		External:  []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
	})
	ctx := t.Context()

	owner := func(a string) string {
		return strings.TrimPrefix(
			f.have[frontendKey{proto: clusterparts.TCP, addr: netip.MustParseAddrPort(a)}].service, "default/",
		)
	}

	thief, web := namedService("a", "10.96.0.2"), namedService("web", "10.96.0.1")
	thief.ExternalIPs = web.VIPs
	for i, set := range []func() error{
		func() error { return errors.Join(p.Set(ctx, thief), p.Set(ctx, web)) }, // it had it first, and loses it
		func() error { return p.Set(ctx, thief) },
		func() error { return p.Apply(ctx, []clusterparts.Service{thief, web}) },
		func() error { return p.Set(ctx, web, thief) },
	} {
		if err := set(); (err == nil) != (i == 0) {
			t.Errorf("%d: %v", i, err)
		}
		if owner("10.96.0.1:80") != "web" || owner("10.96.0.2:80") != "a" {
			t.Errorf("%d: web's VIP is %q's, a's is %q's", i, owner("10.96.0.1:80"), owner("10.96.0.2:80"))
		}
	}

	if err := p.Delete(ctx, "default/web"); err != nil || owner("10.96.0.1:80") != "a" {
		t.Errorf("once it is no VIP it is %q's, %v", owner("10.96.0.1:80"), err)
	}

	// Two services exchange their node ports.
	x, y := namedService("x", "10.96.0.3"), namedService("y", "10.96.0.4")
	for i := range uint16(3) {
		x.Ports, y.Ports = slices.Clone(x.Ports), slices.Clone(y.Ports)
		x.Ports[0].NodePort, y.Ports[0].NodePort = 30_000+i%2, 30_001-i%2
		if err := p.Set(ctx, x, y); err != nil {
			t.Error(err)
		}
		if at := fmt.Sprint("192.0.2.1:", 30_000+i%2); owner(at) != "x" {
			t.Errorf("%s is %q's, want x's", at, owner(at))
		}
	}
}
