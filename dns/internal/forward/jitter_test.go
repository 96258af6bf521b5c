package forward

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

const (
	fleetSize     = 16
	queryInterval = 25 * time.Millisecond
)

// runFleet starts forwarders on hosts of their own, and asks them all the same questions at the same times.
func (w *testbed) runFleet(cfg Config, length time.Duration) {
	var fleet []*Forwarder
	for i := range fleetSize {
		cfg.Network = w.net.Host(fmt.Sprint("node", i))
		f, err := New(cfg)
		if err != nil {
			w.Fatal(err)
		}
		defer f.Close()
		fleet = append(fleet, f)
	}

	for i := range length / queryInterval {
		for _, f := range fleet {
			f.Resolve(question(fmt.Sprintf("%d.test.", i), mdns.TypeA), func([]byte) {})
		}
		time.Sleep(queryInterval)
	}
}

// expectSpread checks that after a time, the fleet's retries go on, and that they are not in step.
func (w *testbed) expectSpread(retries []time.Time, after time.Time) {
	w.Helper()
	retries = slices.DeleteFunc(retries, after.After)

	together := map[time.Time]int{}
	most := 0
	for _, at := range retries {
		at = at.Truncate(queryInterval)
		together[at]++
		most = max(most, together[at])
	}

	if len(retries) < fleetSize || most > fleetSize*3/4 {
		w.Errorf("%d of %d retries by %d nodes came at once", most, len(retries), fleetSize)
	}
}

// An outage begins for all nodes at once, so fixed pauses would keep their probes together for as long as it lasts.
func TestNodesDoNotProbeInStep(t *testing.T) {
	for order, isProbe := range map[Order]func(query) bool{
		OrderFastest: func(query) bool { return true },
		OrderListed:  func(q query) bool { return q.name() == "." }, // a health check
	} {
		t.Run(string(order), func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){silent, answerWithAddr}, func(w *testbed) {
				began := time.Now()
				upstreams := []netip.AddrPort{w.ups[0].addr, w.ups[1].addr}
				w.runFleet(Config{Upstreams: upstreams, Order: order}, 4*time.Second)

				var probes []time.Time
				for _, q := range w.ups[0].queries() {
					if isProbe(q) {
						probes = append(probes, q.at)
					}
				}
				w.expectSpread(probes, began.Add(1500*time.Millisecond))
			})
		})
	}
}

func TestNodesDoNotRepeatHandshakesInStep(t *testing.T) {
	runTestbed(t, Config{}, []func(query){silent}, func(w *testbed) {
		l, err := w.net.Host("tls").Listen(context.Background(), "tcp", ":853")
		if err != nil {
			w.Fatal(err)
		}

		var handshakes []time.Time
		var server sync.WaitGroup
		server.Go(func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				handshakes = append(handshakes, time.Now())
				c.Close()
			}
		})

		began := time.Now()
		upstreams := []netip.AddrPort{netip.MustParseAddrPort(l.Addr().String())}
		w.runFleet(Config{Upstreams: upstreams, TLS: &tls.Config{}}, 4*time.Second)
		l.Close()
		server.Wait()

		w.expectSpread(handshakes, began.Add(1500*time.Millisecond))
	})
}
