package forward

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

// addressOf returns the correct address for a name.
func addressOf(name string) string {
	h := crc32.ChecksumIEEE([]byte(name))
	return net.IPv4(10, byte(h>>16), byte(h>>8), byte(h)).String()
}

// lockedSource lets the upstreams' goroutines draw from one seed.
type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

// erratic answers correctly, or fails in a random way.
func erratic(rng *rand.Rand, q query) {
	truth := func() { q.answer(fmt.Sprintf("%s %d IN A %s", q.name(), 1+rng.IntN(20), addressOf(q.name()))) }
	switch rng.IntN(12) {
	case 0: // no reply
	case 1:
		time.AfterFunc(time.Duration(rng.Int64N(int64(4*time.Second))), truth)
	case 2:
		truth()
		truth()
	case 3:
		q.fail(mdns.RcodeServerFailure)
	case 4:
		if q.tcp {
			q.send(nil)
			return
		}
		answerTooLongForUDP(q)
	case 5:
		m := q.Copy()
		m.Question[0].Name = "x" + q.name()
		q.send(pack(replyTo(m, mdns.RcodeSuccess, q.name()+" 60 IN A 203.0.113.66")))
	case 6:
		garbage := make([]byte, rng.IntN(100))
		for i := range garbage {
			garbage[i] = byte(rng.Uint32())
		}
		q.send(garbage)
		truth()
	default:
		truth()
	}
}

// Whatever upstreams and the network do, each query gets one correct answer or a failure in time, and no flight is
// left.
func TestErraticUpstreams(t *testing.T) {
	for _, order := range []Order{OrderFastest, OrderListed} {
		t.Run(string(order), func(t *testing.T) { checkErraticUpstreams(t, order) })
	}
}

func checkErraticUpstreams(t *testing.T, order Order) {
	for round := range scale.Seeds(t, 20) {
		rng := rand.New(&lockedSource{source: rand.NewPCG(round, 0)})
		do := slices.Repeat([]func(query){func(q query) { erratic(rng, q) }}, int(1+round%3))
		cfg := Config{RandomCase: round%2 == 0, MaxInFlight: 50, CacheBytes: 10_000, Order: order}
		runTestbed(t, cfg, do, func(w *testbed) {
			w.net.SetLinks(memnet.Link{
				Latency:   time.Millisecond,
				Jitter:    20 * time.Millisecond,
				Loss:      0.05,
				Duplicate: 0.05,
				Reorder:   0.1,
			})

			type asked struct {
				name string
				*result
			}

			var all []asked
			for range 1000 {
				name := fmt.Sprintf("%d.example.org.", rng.IntN(100))
				all = append(all, asked{name, w.ask(question(name, mdns.TypeA))})
				time.Sleep(time.Duration(rng.ExpFloat64() * float64(50*time.Millisecond)))
			}

			synctest.Sleep(w.f.cfg.Timeout)

			failed := 0
			for _, a := range all {
				switch {
				case a.done != 1 || a.took > w.f.cfg.Timeout:
					w.Fatalf("%s: %d answers, after %v", a.name, a.done, a.took)
				case a.Rcode != mdns.RcodeSuccess:
					failed++
				default:
					w.want(a.result, mdns.RcodeSuccess, addressOf(a.name))
				}
			}

			time.Sleep(w.f.cfg.Timeout + time.Millisecond)
			s := w.f.Stats()
			if failed > 200/len(do) || s.InFlight > 0 {
				w.Errorf("%d upstreams: %d failed: %+v", len(do), failed, s)
			}
		})
	}
}
