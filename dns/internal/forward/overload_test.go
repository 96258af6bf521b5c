package forward

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

// clientTimeout is how long the clients of these tests wait. That is less than the timeout of any C library.
const clientTimeout = 2 * time.Second

// limitedUpstream answers rate queries a second, in order. It drops those that would wait longer than longestWait.
func limitedUpstream(rate int, longestWait time.Duration) func(query) {
	var mu sync.Mutex
	var freeAt time.Time
	return func(q query) {
		mu.Lock()
		defer mu.Unlock()

		wait := max(time.Until(freeAt), 0)
		if wait <= longestWait {
			wait += time.Second / time.Duration(rate)
			freeAt = time.Now().Add(wait)
			time.AfterFunc(wait, func() { q.fail(mdns.RcodeNameError) })
		}
	}
}

// offerLoad asks for new names at random times, without waiting for the replies. It returns the number of queries, and
// a counter of those that are answered within clientTimeout.
func (w *testbed) offerLoad(domain string, rate int, d time.Duration) (offered int, inTime *atomic.Int64) {
	inTime = new(atomic.Int64)
	random := rand.New(rand.NewPCG(1, 2))
	for began := time.Now(); time.Since(began) < d; offered++ {
		asked := time.Now()
		w.f.Resolve(question(fmt.Sprint("n", offered, ".", domain), mdns.TypeA), func(reply []byte) {
			if reply[3]&0xf != rcodeServFail && time.Since(asked) <= clientTimeout {
				inTime.Add(1)
			}
		})
		time.Sleep(time.Duration(random.ExpFloat64() * float64(time.Second) / float64(rate)))
	}
	return offered, inTime
}

func (w *testbed) countUpstreamQueries() (n int) {
	for _, u := range w.ups {
		n += len(u.queries())
	}
	return n
}

func TestGoodputUnderOverload(t *testing.T) {
	scale.Gate(t)
	const warmUp, measured = 5 * time.Second, 5 * time.Second

	for _, c := range []struct {
		name            string
		cfg             Config
		upstreams, rate int
		longestWait     time.Duration
	}{
		{"short queue", Config{}, 1, 200, 100 * time.Millisecond},
		{"long queue", Config{}, 1, 200, 3 * time.Second},
		{"endless queue", Config{}, 1, 200, time.Hour},
		{"two short queues", Config{}, 2, 100, 100 * time.Millisecond},
		{"two endless queues", Config{}, 2, 200, time.Hour},
		{"listed", Config{Order: OrderListed}, 2, 200, time.Hour},
		{"TCP", Config{ForceTCP: true}, 1, 200, time.Hour},
		{"short Timeout", Config{Timeout: clientTimeout}, 1, 200, time.Hour},
		{"short queue at MaxInFlight", Config{MaxInFlight: 256}, 1, 200, 100 * time.Millisecond},
		{"endless queue at MaxInFlight", Config{MaxInFlight: 512}, 1, 200, time.Hour},
	} {
		for _, factor := range []int{2, 3, 10} {
			t.Run(fmt.Sprint(c.name, " ", factor, "x"), func(t *testing.T) {
				var upstreams []func(query)
				for range c.upstreams {
					upstreams = append(upstreams, limitedUpstream(c.rate, c.longestWait))
				}

				capacity := c.upstreams * c.rate
				if c.cfg.Order == OrderListed { // Later upstreams may lack names, so only the first takes the load.
					capacity = c.rate
				}

				runTestbed(t, c.cfg, upstreams, func(w *testbed) {
					w.offerLoad("before.test.", capacity/2, time.Second)
					goroutines := runtime.NumGoroutine()
					_, early := w.offerLoad("onset.test.", factor*capacity, warmUp)
					before := early.Load()
					w.countUpstreamQueries()

					offered, late := w.offerLoad("load.test.", factor*capacity, measured)
					inTime, sent := early.Load()+late.Load()-before, w.countUpstreamQueries()
					synctest.Wait()
					if n := runtime.NumGoroutine(); n > goroutines+4*forcedTCPClients {
						t.Errorf("%d goroutines under load, and %d before", n, goroutines)
					}

					time.Sleep(clientTimeout)
					goodput := float64(inTime) / measured.Seconds() / float64(capacity)
					amplification := float64(sent) / float64(offered)
					after := w.resolve("after.test.", mdns.TypeA)

					t.Logf("goodput %.0f %%, %.2f upstream queries for each of a client, then %v",
						100*goodput, amplification, after.took)
					if goodput < 0.8 || amplification > 1.4 {
						t.Error("want a goodput of 80 %, with at most 1.4 upstream queries")
					}
					if after.Rcode != mdns.RcodeNameError || after.took > 150*time.Millisecond {
						t.Errorf("after the load: %s in %v", mdns.RcodeToString[after.Rcode], after.took)
					}
				})
			})
		}
	}
}

func TestHealthyLoadIsNotShed(t *testing.T) {
	scale.Gate(t)
	after := func(latency func(query) time.Duration) func(query) {
		return func(q query) { time.AfterFunc(latency(q), func() { q.fail(mdns.RcodeNameError) }) }
	}

	for name, upstream := range map[string]func(query){
		"nearly at capacity": limitedUpstream(550, time.Hour),
		"far away":           after(func(query) time.Duration { return 1500 * time.Millisecond }),
		"half of the names are slow": after(func(q query) time.Duration {
			return time.Duration(q.name()[1]%2) * 1500 * time.Millisecond
		}),
		"all names are slow": after(func(q query) time.Duration {
			return 500*time.Millisecond + time.Duration(q.Id%1000)*time.Millisecond
		}),
		"one packet in twenty is lost": func(q query) {
			if q.Id%20 != 0 {
				q.fail(mdns.RcodeNameError)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){upstream}, func(w *testbed) {
				offered, inTime := w.offerLoad("test.", 500, 5*time.Second)
				time.Sleep(clientTimeout)

				// By chance, all tries of a name may be lost.
				if shed := w.f.Stats().Refused; shed > 0 || int(inTime.Load()) < offered-5 {
					t.Errorf("%d of %d queries are answered in time, and %d are shed", inTime.Load(), offered, shed)
				}
			})
		})
	}
}

func TestBrokenNamesLeaveRetriesForALostPacket(t *testing.T) {
	isLost := true
	upstream := func(q query) {
		switch {
		case strings.HasSuffix(q.name(), "0.test."):
		case q.name() == "lost.test." && isLost:
			isLost = false
		default:
			q.fail(mdns.RcodeNameError)
		}
	}

	runTestbed(t, Config{}, []func(query){upstream}, func(w *testbed) {
		var load sync.WaitGroup
		defer load.Wait()
		load.Go(func() { w.offerLoad("test.", 200, 7*time.Second) })

		time.Sleep(6 * time.Second)
		if r := w.resolve("lost.test.", mdns.TypeA); r.took > 2*retryDelay {
			t.Errorf("the answer took %v", r.took)
		}
	})
}

func TestBurstIsAnsweredWhole(t *testing.T) {
	runTestbed(t, Config{}, []func(query){limitedUpstream(200, time.Hour)}, func(w *testbed) {
		offered, inTime := w.offerLoad("test.", 30_000, 10*time.Millisecond)
		time.Sleep(clientTimeout)

		if sent := w.countUpstreamQueries(); int(inTime.Load()) != offered || sent != offered {
			t.Errorf("%d of %d queries are answered in time, with %d upstream queries", inTime.Load(), offered, sent)
		}
	})
}
