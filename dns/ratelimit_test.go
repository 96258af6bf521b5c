package dns

import (
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// Each client network has its own rate limit. IPv6 clients are grouped by /56.
func TestLimiterTellsNetworksApart(t *testing.T) {
	l, now := newRateLimiter(1), time.Now()
	take := func(a string) bool { return l.allowResponse(netip.MustParseAddr(a), 0, now) }
	for _, c := range []struct {
		client string
		want   bool
	}{
		{"10.0.0.1", true}, {"10.0.0.2", true}, {"10.0.0.3", false}, {"10.0.1.1", true},
		{"2001:db8::1", true}, {"2001:db8:0:1::1", true}, {"2001:db8:0:2::1", false}, {"2001:db8:0:100::1", true},
	} {
		if got := take(c.client); got != c.want {
			t.Errorf("%s: %v", c.client, got)
		}
	}
}

func TestRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		srv := serveInMemory(t, n, Config{RateLimit: 20})
		defer srv.Close()

		ask := func(host, name string) (whole, short int) {
			var mu sync.Mutex
			var wg sync.WaitGroup
			for range 200 {
				wg.Go(func() {
					m := askFrom(t, n, host, questionA(name).SetEdns0(1232, false))
					mu.Lock()
					defer mu.Unlock()

					switch {
					case m != nil && m.Truncated && len(m.Question) == 1 && len(m.Answer)+len(m.Ns) == 0 &&
						m.IsEdns0() != nil:
						short++
					case m != nil:
						whole++
					}
				})
			}

			wg.Wait()
			return whole, short
		}

		if whole, short := ask("flood", webName); whole < 20 || whole > 22 || short < 80 || short > 95 {
			t.Errorf("of 200 answers %d went out, %d of them cut short", whole+short, short)
		}
		if whole, _ := ask("flood", "no.shop.svc.cluster.local."); whole < 20 {
			t.Errorf("of another kind only %d went out", whole)
		}
		if st := srv.Stats(); st.Limited < 300 || st.Truncated < 150 {
			t.Errorf("%+v", st)
		}

		time.Sleep(2 * time.Second)
		if whole, _ := ask("flood", webName); whole < 20 {
			t.Errorf("later only %d went out", whole)
		}
	})
}
