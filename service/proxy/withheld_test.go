package proxy

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
)

func TestLocalVIPIsWithheldUntilFree(t *testing.T) {
	for _, how := range []string{"Set", "Apply", "Follow", "deferred", "deleted"} {
		synctest.Test(t, func(t *testing.T) {
			p, f := openFake(t, Config{})
			s := namedService("dns", "10.96.0.10")

			s.LoadBalancerIPs, f.ours = []netip.Addr{netip.MustParseAddr("203.0.113.5")}, s.VIPs[0]
			check := func(frontends, withheld int) {
				t.Helper()
				synctest.Sleep(time.Minute)
				f.mu.Lock()
				defer f.mu.Unlock()
				if len(f.have) != frontends || p.Stats().Withheld != withheld || p.Stats().Refused != 1 {
					t.Errorf("%s: %d frontends, %+v; want %d, and %d withheld",
						how, len(f.have), p.Stats(), frontends, withheld)
				}
			}

			before, after, withheld := 1, 2, 1
			switch how {
			case "Set":
				p.Set(t.Context(), s)
			case "Apply":
				p.Apply(t.Context(), []clusterparts.Service{s})
			case "Follow":
				go p.Follow(t.Context(), clusterparts.Of(clusterparts.Service.Key, s))
			case "deferred":
				p.setServices(t.Context(), []clusterparts.Service{s}, true)
				before, after = 0, 0
			case "deleted":
				p.Set(t.Context(), s)
				p.Delete(t.Context(), s.Key())
				before, after, withheld = 0, 0, 0
			}

			check(before, withheld)
			_, unlock, _ := p.lockChanges(t.Context())
			f.ours, f.fail = netip.Addr{}, errors.New("the first attempt fails")
			unlock()

			check(after, 0)
		})
	}
}

func TestServedVIPIsWithheldWhileLocal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := openFake(t, Config{})
		s := web()
		p.Set(t.Context(), s)

		for _, local := range []netip.Addr{s.VIPs[0], s.VIPs[1], {}} {
			_, unlock, _ := p.lockChanges(t.Context())
			f.ours, f.oursVersion, f.fail = local, f.oursVersion+1, errors.New("the first attempt fails")
			unlock()

			time.Sleep(time.Minute)
			_, unlock, _ = p.lockChanges(t.Context())
			for _, a := range s.VIPs {
				_, served := f.have[frontendKey{proto: clusterparts.TCP, addr: netip.AddrPortFrom(a, 80)}]
				if served == (a == local) || (p.Stats().Withheld == 1) != local.IsValid() {
					t.Errorf("the machine has %v: %v is served: %v, %+v", local, a, served, p.Stats())
				}
			}
			unlock()
		}
	})
}
