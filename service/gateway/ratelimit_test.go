package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func limitedBy(rates []gateway.RateLimit, quotas ...gateway.Quota) gateway.Route {
	route := saying("ok")
	route.RateLimits, route.Quotas = rates, quotas
	return route
}

func hourly(requests int64, by gateway.RequestKey) []gateway.RateLimit {
	return []gateway.RateLimit{{Requests: requests, Per: time.Hour, By: by}}
}

func TestBucketAllowsItsBurstAndThenItsRate(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(limitedBy([]gateway.RateLimit{{Requests: 100}, {Requests: 6, Per: time.Minute, Burst: 3}}))
		expectHeaders(l, l.get("/").Header, "Ratelimit-Limit: 6", "Ratelimit-Remaining: 2", "Ratelimit-Reset: 10",
			"Retry-After: ")
		expect(l, "the burst", l.listVerdicts(4, "/"), "ok ok 429 429")
		time.Sleep(3 * time.Second)
		expectHeaders(l, l.get("/").Header, "Ratelimit-Remaining: 0", "Ratelimit-Reset: 27", "Retry-After: 7")
		time.Sleep(7 * time.Second)
		expect(l, "after Retry-After", l.listVerdicts(2, "/"), "ok 429")

		passed := 0
		for range 120 {
			time.Sleep(time.Second)
			passed += l.tallyVerdicts(1, "/")["ok"]
		}

		expect(l, "in two minutes of asking", passed, 12)
		time.Sleep(time.Hour)
		expect(l, "after a rest", l.listVerdicts(4, "/"), "ok ok ok 429")
	})
}

func TestEachKeyHasItsOwnCountAndCannotBeDisguised(t *testing.T) {
	const from = "X-Forwarded-For: "
	for _, c := range []struct {
		by          gateway.RequestKey
		first       string   // headers, joined by "\n"
		same, other []string // as the first
	}{
		{gateway.RequestKey{}, "A: 1", []string{from + "192.0.2.1"}, nil},
		{gateway.RequestKey{Address: true}, from + "192.0.2.1", []string{from + "192.0.2.9, 192.0.2.1", from + "::ffff:192.0.2.1"}, []string{from + "192.0.2.2"}},
		{gateway.RequestKey{Address: true}, from + "2001:db8::1", []string{from + "2001:db8::ffff:2"}, []string{from + "2001:db8:0:1::1"}},
		{gateway.RequestKey{Header: "team"}, "Team: a", []string{"Team: a\nTeam: b", "Team: a\n" + from + "192.0.2.1"}, []string{"Team: b", "A: 1"}},
		{gateway.RequestKey{Header: "Team"}, from + "192.0.2.1", []string{"Team: \n" + from + "192.0.2.1"}, []string{from + "192.0.2.2", "Team: 192.0.2.1"}},
		{gateway.RequestKey{Cookie: "s"}, "Cookie: s=1", []string{"Cookie: a=b; s=1"}, []string{"Cookie: s=2"}},
	} {
		for _, route := range []gateway.Route{
			limitedBy(hourly(1, c.by)),
			limitedBy(nil, gateway.Quota{Requests: 1, Per: time.Hour, By: c.by}),
		} {
			inLab(t, func(l *lab) {
				l.open(gateway.Config{
					TrustedProxies: []netip.Prefix{netip.PrefixFrom(l.net.Host("client").Addr(), 32)},
				}, gateway.Spec{Routes: []gateway.Route{route}})
				for _, headers := range append([]string{c.first}, c.other...) {
					expect(l, headers, l.get("/", strings.Split(headers, "\n")...).verdict(), "ok")
				}
				for _, headers := range c.same {
					expect(l, headers, l.get("/", strings.Split(headers, "\n")...).verdict(), "429")
				}
			})
		}
	}
}

func TestClientCannotChooseAKeyThatIsNotItsToChoose(t *testing.T) {
	inLab(t, func(l *lab) {
		key := newTokenKey("k")
		byClaim := limitedBy(hourly(1, gateway.RequestKey{Header: "X-Team"}))
		byHost := limitedBy(hourly(1, gateway.RequestKey{Header: "Host"}))
		byClaim.Name, byClaim.Matches, byClaim.Auth = "claim", under("/claim"), &gateway.Auth{JWT: key.staticJWT()}
		byClaim.Auth.JWT.ClaimHeaders = map[string]string{"team": "X-Team"}
		byHost.Name, byHost.Matches = "host", under("/host")
		l.serve(limitedBy(hourly(1, gateway.RequestKey{Address: true})), byClaim, byHost)

		for i, want := range []string{"ok", "429"} {
			expect(l, "address", l.get("/", fmt.Sprint("X-Forwarded-For: 192.0.2.", i)).verdict(), want)
			expect(l, "claim", l.get("/claim", key.bearer(tokenClaims{"team": "a"}),
				fmt.Sprint("X-Team: ", i)).verdict(), want)
			expect(l, "host", l.get([]string{"http://shop.test/host", "http://SHOP.test.:80/host"}[i]).verdict(), want)
		}
	})
}

func TestConsumersPlanCountsOnAllRoutesAndOnlyForIt(t *testing.T) {
	inLab(t, func(l *lab) {
		auth, consumers := &gateway.Auth{APIKeyHeader: "Key"}, withKeys("ann", "bob")
		plan := []gateway.Quota{{Name: "free", Requests: 3, Monthly: true}}
		consumers[0].Quotas, consumers[1].Quotas = plan, plan
		a := guardedBy(auth, "a", under("/a")...)
		a.RateLimits = hourly(2, gateway.RequestKey{Consumer: true})
		l.open(gateway.Config{}, gateway.Spec{Consumers: consumers, Routes: []gateway.Route{a, guardedBy(auth, "b")}})
		expect(l, "a stranger", l.listVerdicts(3, "/a"), "401 401 401")

		for _, key := range []string{"Key: ann", "Key: bob"} {
			expect(l, key, l.listVerdicts(4, "/a", key)+", "+l.listVerdicts(2, "/b", key), "a a 429 429, b 429")
		}
	})
}

func TestLimitByAddressAlsoSlowsDownGuessing(t *testing.T) {
	inLab(t, func(l *lab) {
		route := limitedBy(hourly(2, gateway.RequestKey{Address: true}))
		route.Auth = &gateway.Auth{APIKeyHeader: "Key"}
		l.serve(route)
		expect(l, "guesses", l.listVerdicts(3, "/", "Key: guess"), "401 401 429")
	})
}

func TestRefusedRequestDoesNotUseUpALongerQuota(t *testing.T) {
	inLab(t, func(l *lab) {
		route := limitedBy(nil, gateway.Quota{Requests: 4, Monthly: true}, gateway.Quota{Requests: 3, Per: time.Hour})
		consumers := withKeys("ann")
		route.Auth = &gateway.Auth{APIKeyHeader: "Key"}
		consumers[0].Quotas = []gateway.Quota{{Requests: 2, Per: time.Minute}}
		l.open(gateway.Config{}, gateway.Spec{Consumers: consumers, Routes: []gateway.Route{route}})
		l.listVerdicts(5, "/", "Key: wrong")
		expect(l, "first minute", l.listVerdicts(4, "/", "Key: ann"), "ok ok 429 429")
		time.Sleep(time.Minute)
		expect(l, "second minute", l.listVerdicts(2, "/", "Key: ann"), "ok 429")
		time.Sleep(time.Hour)
		expect(l, "second hour", l.listVerdicts(2, "/", "Key: ann"), "ok 429")
	})
}

func TestQuotaStartsAnewByTheCalendar(t *testing.T) {
	const day = 24 * time.Hour
	for end, quota := range map[string]gateway.Quota{
		"2000-02-11": {Per: day},
		"2000-02-14": {Per: 7 * day},
		"2000-03-01": {Monthly: true},
	} {
		inLab(t, func(l *lab) {
			time.Sleep(time.Until(time.Date(2000, 2, 10, 13, 0, 0, 0, time.UTC)))
			quota.Requests = 2
			l.serve(limitedBy(nil, quota))
			expect(l, "at first", l.listVerdicts(3, "/"), "ok ok 429")
			time.Sleep(time.Until(must(time.Parse(time.DateOnly, end))) - time.Second)
			expectHeaders(l, l.get("/").Header, "Retry-After: 1", "Ratelimit-Limit: 2", "Ratelimit-Remaining: 0")
			time.Sleep(time.Second)
			expect(l, "on "+end, l.listVerdicts(3, "/"), "ok ok 429")
		})
	}
}

func TestCountsOutlastChangesOfRoutes(t *testing.T) {
	inLab(t, func(l *lab) {
		spec := func(quota int64) gateway.Spec {
			shared := []gateway.RateLimit{{Name: "shared", Requests: 2, Per: time.Hour}}
			a, b := saying("a", under("/a")...), saying("b", under("/b")...)
			a.RateLimits, b.RateLimits = shared, shared
			return gateway.Spec{
				Routes: []gateway.Route{a, b, limitedBy(nil, gateway.Quota{Requests: quota, Per: time.Hour})},
			}
		}

		l.open(gateway.Config{}, spec(2))
		expect(l, "at first", l.get("/a").verdict()+" "+l.listVerdicts(2, "/"), "a ok ok")
		l.setSpec(gateway.Spec{})
		time.Sleep(time.Minute)
		l.setSpec(gateway.Spec{})
		l.setSpec(spec(3))
		expect(l, "the shared bucket", l.listVerdicts(2, "/b"), "b 429")
		expect(l, "the raised quota", l.listVerdicts(2, "/"), "ok 429")
	})
}

func TestFloodOfKeysDoesNotFreeAHeavyUser(t *testing.T) {
	by := gateway.RequestKey{Header: "User"}
	for _, route := range []gateway.Route{
		limitedBy(hourly(2, by)),
		limitedBy(nil, gateway.Quota{Requests: 2, Per: time.Hour, By: by}),
	} {
		inLab(t, func(l *lab) {
			l.open(gateway.Config{Limits: gateway.Limits{LimitKeys: 20}}, gateway.Spec{Routes: []gateway.Route{route}})
			expect(l, "at first", l.listVerdicts(2, "/", "User: heavy"), "ok ok")
			remembered := 0

			for i := range 100 {
				l.get("/", fmt.Sprint("User: ", i))
			}

			expect(l, "after the flood", l.get("/", "User: heavy").verdict(), "429")
			for i := range 100 {
				if l.get("/", fmt.Sprint("User: ", i)).Header.Get("Ratelimit-Remaining") == "0" {
					remembered++
				}
			}

			expect(l, "fewer keys are remembered than LimitKeys", remembered < 20, true)
		})
	}
}

type counterFunc func(ctx context.Context, key string, delta int64, expires time.Time) (int64, error)

func (f counterFunc) Add(ctx context.Context, key string, delta int64, expires time.Time) (int64, error) {
	return f(ctx, key, delta, expires)
}

// countPassed sends n requests at once, to the gateways in turn.
func countPassed(n int, header string, gateways ...*gateway.Gateway) int64 {
	var passed atomic.Int64
	var clients sync.WaitGroup
	for i := range n {
		clients.Go(func() {
			w := httptest.NewRecorder()
			gateways[i%len(gateways)].ServeHTTP(w, newIncoming("GET", "/", header))
			if w.Code == http.StatusOK {
				passed.Add(1)
			}
		})
	}

	clients.Wait()
	return passed.Load()
}

func TestLimitsAreExactUnderConcurrencyAndSharedByACounter(t *testing.T) {
	inLab(t, func(l *lab) {
		var counts sync.Map
		shared := counterFunc(func(_ context.Context, key string, delta int64, expires time.Time) (int64, error) {
			expect(l, "the secret is in "+key, strings.Contains(key, "secret"), false)
			expect(l, "expiry", time.Until(expires), time.Hour)
			count, _ := counts.LoadOrStore(key, new(atomic.Int64))
			return count.(*atomic.Int64).Add(delta), nil
		})

		openWith := func(counter gateway.Counter, route gateway.Route) *gateway.Gateway {
			g := must(gateway.Open(gateway.Config{
				Counter: counter,
				Routes:  must(gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{route}})),
			}))
			l.Cleanup(func() { g.Close() })
			return g
		}

		by := gateway.RequestKey{Header: "Key"}
		quota := limitedBy(nil, gateway.Quota{Requests: 30, Per: time.Hour, By: by})
		expect(l, "a bucket", countPassed(100, "Key: secret", openWith(nil, limitedBy(hourly(30, by)))), 30)
		expect(l, "two gateways apart", countPassed(100, "Key: secret", openWith(nil, quota), openWith(nil, quota)), 60)
		a, b := openWith(shared, quota), openWith(shared, quota)
		expect(l, "two gateways together", countPassed(100, "Key: secret", a, b), 30)
		expect(l, "another key", countPassed(100, "Key: secret2", a, b), 30)
		time.Sleep(time.Hour)
		expect(l, "the next window", countPassed(100, "Key: secret", a, b), 30)
	})
}

func TestCounterThatFailsRefusesUnlessTheQuotaFailsOpen(t *testing.T) {
	for wait, counter := range map[time.Duration]counterFunc{
		0: func(context.Context, string, int64, time.Time) (int64, error) { return 0, errors.New("down") },
		2 * time.Second: func(ctx context.Context, _ string, _ int64, _ time.Time) (int64, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		},
	} {
		inLab(t, func(l *lab) {
			lenient := limitedBy(nil, gateway.Quota{Requests: 1, Monthly: true, FailOpen: true})
			lenient.Name, lenient.Matches = "lenient", under("/lenient")
			l.open(gateway.Config{Counter: counter}, gateway.Spec{
				Routes: []gateway.Route{lenient, limitedBy(nil, gateway.Quota{Requests: 1, Monthly: true})},
			})
			start := time.Now()
			expect(l, "answers", l.get("/").verdict()+" "+l.listVerdicts(2, "/lenient"), "503 ok ok")
			expect(l, "time", time.Since(start), 3*wait)
			expect(l, "QuotaErrors", l.gateway.Stats().QuotaErrors, 3)
		})
	}
}

func TestExamplesCounterIsExactUnderContentionAndLeavesNoKeys(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		cluster := raftstoretest.New(t, 3)
		routes := must(gateway.NewRoutes(gateway.Spec{
			Routes: []gateway.Route{limitedBy(nil, gateway.Quota{Requests: 50, Per: time.Minute})},
		}))
		var gateways []*gateway.Gateway
		for _, store := range cluster.Stores() {
			g := must(gateway.Open(gateway.Config{Routes: routes, Counter: storeCounter{store}}))
			defer g.Close()
			gateways = append(gateways, g)
		}

		countKeys := func() int { return must(cluster.Leader().Count(t.Context(), raftstore.Range{Prefix: "quotas/"})) }
		for window := range 2 {
			time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
			expect(t, "passed", countPassed(150, "A: b", gateways...), 50)
			expect(t, "keys", countKeys(), 2*(window+1))
		}

		for _, g := range gateways {
			expect(t, "QuotaErrors", g.Stats().QuotaErrors, 0)
		}

		time.Sleep(2*time.Minute + 5*time.Second)
		expect(t, "keys after their windows", countKeys(), 0)
	})
}

func TestEqualLimitsWithoutANameCountApart(t *testing.T) {
	inLab(t, func(l *lab) {
		backends := to(l.startNamed("web")...)
		rates := hourly(1, gateway.RequestKey{})
		quotas := []gateway.Quota{{Requests: 1, Monthly: true}}
		l.serve(
			gateway.Route{Name: "a", Matches: under("/a"), Backends: backends, RateLimits: rates},
			gateway.Route{Name: "b", Matches: under("/b"), Backends: backends, RateLimits: rates},
			gateway.Route{Name: "c", Matches: under("/c"), Backends: backends, Quotas: quotas},
			gateway.Route{Name: "d", Matches: under("/d"), Backends: backends, Quotas: quotas},
		)

		for _, path := range []string{"/a", "/b", "/c", "/d"} {
			expect(l, path, l.listVerdicts(2, path), "web 429")
		}
	})
}

func TestClientsBehindNAT64CountApart(t *testing.T) {
	inLab(t, func(l *lab) {
		route := saying("in")
		route.RateLimits = []gateway.RateLimit{{By: gateway.RequestKey{Address: true}, Requests: 1, Per: time.Hour}}
		l.open(l.trustClientAsProxy(), gateway.Spec{Routes: []gateway.Route{route}})

		got := ""
		for _, client := range []string{
			"64:ff9b::192.0.2.1", "64:ff9b::192.0.2.2", "192.0.2.1", "64:ff9b:1::1", "64:ff9b:1::2",
		} {
			got += l.get("/", "X-Forwarded-For: "+client).verdict() + " "
		}

		expect(l, "verdicts", got, "in in 429 in in ")
	})
}
