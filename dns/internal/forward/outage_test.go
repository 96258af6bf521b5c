package forward

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

// What the doc comment of dns.OrderListed promises.
const (
	promisedReturn    = 2 * time.Second
	promisedCache     = 5 * time.Second
	promisedShortWait = 400 * time.Millisecond
	roundTrips        = 10 * time.Millisecond // allowed on top
)

const slowestResponse = 3 * time.Second

func shortLivedOffice(q query) { q.answer(q.name() + " 1 IN A " + officeAddr) }

// restartable is a first upstream whose port can close.
type restartable struct {
	fakeUpstream
	w    *testbed
	port net.PacketConn     // nil: closed
	stop context.CancelFunc // closes its TCP port and connections
}

// replaceFirst puts a restartable upstream in the place of the first one.
func (w *testbed) replaceFirst(do func(query)) *restartable {
	u := &restartable{w: w}
	u.set(do)
	u.openPort()
	w.Cleanup(u.closePort)

	w.f.setUpstreams([]netip.AddrPort{netip.MustParseAddrPort(u.port.LocalAddr().String()), w.ups[1].addr})
	return u
}

func (u *restartable) openPort() {
	if u.port != nil {
		return
	}

	port, err := u.w.net.Host("restartable").ListenPacket(u.w.Context(), "udp", ":53")
	if err != nil {
		u.w.Fatal(err)
	}
	u.port = port
	go u.serveUDP(port)

	listener, err := u.w.net.Host("restartable").Listen(u.w.Context(), "tcp", ":53")
	if err != nil {
		u.w.Fatal(err)
	}

	ctx, cancel := context.WithCancel(u.w.Context())
	u.stop = func() {
		listener.Close()
		cancel()
	}
	go u.acceptTCP(ctx, listener)
}

func (u *restartable) acceptTCP(ctx context.Context, listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		go u.serveTCP(conn)
	}
}

func (u *restartable) closePort() {
	if u.port != nil {
		u.port.Close()
		u.port = nil
		u.stop()
	}
}

type serverState string

const (
	serverQuick  serverState = "quick" // it responds within its short wait
	serverSlow   serverState = "slow"
	serverSilent serverState = "silent"
	serverClosed serverState = "closed"
	serverCutOff serverState = "cut off" // not even TCP's handshake gets through
	serverOff    serverState = "off"     // its host has lost power, and with it all connections
)

// serverPhase lasts until the next one.
type serverPhase struct {
	state serverState
	start time.Time
}

type clientQuery struct {
	*result
	name  string
	isNew bool // no other query has its name
	asked time.Time
}

func (q clientQuery) ended() time.Time { return q.asked.Add(q.took) }

func (q clientQuery) address() string {
	if len(q.Answer) == 0 {
		return mdns.RcodeToString[q.Rcode]
	}
	return q.Answer[0].(*mdns.A).A.String()
}

// outageRun is the history of two upstreams and their clients.
type outageRun struct {
	*testbed
	rng     *rand.Rand
	first   *restartable
	phases  []serverPhase // of first
	queries []clientQuery

	mu     sync.Mutex
	issued map[string]time.Time // by address; each answer of the second upstream has its own
}

func (r *outageRun) answerAsSecond(q query) {
	r.mu.Lock()
	n := len(r.issued)
	address := net.IPv4(203, byte(n>>16), byte(n>>8), byte(n)).String()
	r.issued[address] = time.Now()
	r.mu.Unlock()

	q.answer(q.name() + " 300 IN A " + address)
}

func (r *outageRun) drawDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(r.rng.Int64N(int64(high-low)))
}

func (r *outageRun) enter(state serverState) {
	if len(r.phases) == 0 || r.phases[len(r.phases)-1].state != state {
		r.phases = append(r.phases, serverPhase{state, time.Now()})
	}

	r.net.Heal()
	r.net.Host("restartable").Restart()
	switch state {
	case serverOff:
		r.net.Host("restartable").Crash(memnet.Silent)
		r.first.closePort()
		return
	case serverCutOff:
		r.net.Cut("client", "restartable")
		r.net.Cut("restartable", "client")
	case serverQuick:
		r.first.set(after(r.drawDuration(time.Millisecond, 190*time.Millisecond), shortLivedOffice))
	case serverSlow:
		r.first.set(after(r.drawDuration(500*time.Millisecond, slowestResponse), shortLivedOffice))
	case serverSilent:
		r.first.set(silent)
	case serverClosed:
		r.first.closePort()
		return
	}
	r.first.openPort()
}

// askTogether starts n queries, for new names and for a few that recur.
func (r *outageRun) askTogether(n int) {
	for range n {
		q := clientQuery{name: fmt.Sprint(r.rng.IntN(3), ".office.test."), asked: time.Now()}
		if r.rng.IntN(2) == 0 {
			q.name, q.isNew = fmt.Sprint(len(r.queries), ".new.office.test."), true
		}
		q.result = r.ask(question(q.name, mdns.TypeA))
		r.queries = append(r.queries, q)
	}
}

// runClients lets d pass without queries, with a burst, or with steady queries.
func (r *outageRun) runClients(d time.Duration) {
	end := time.Now().Add(d)
	switch r.rng.IntN(4) {
	case 0:
	case 1:
		r.askTogether(1 + r.rng.IntN(20))
	default:
		gap, burst := r.drawDuration(100*time.Millisecond, 2500*time.Millisecond), 1+r.rng.IntN(4)
		for time.Until(end) > gap {
			r.askTogether(burst)
			time.Sleep(r.drawDuration(gap/2, gap))
		}
	}
	time.Sleep(time.Until(end))
}

// heldSince returns since when the first upstream had been in the given states, if it stayed in them all through q.
func (r *outageRun) heldSince(q clientQuery, states ...serverState) (since time.Time, ok bool) {
	for _, p := range slices.Backward(r.phases) {
		if p.start.After(q.ended()) {
			continue
		}
		if !slices.Contains(states, p.state) {
			break
		}
		since, ok = p.start, !p.start.After(q.asked)
	}
	return since, ok
}

// wasSlowBefore reports whether the first upstream was slow shortly before the given time.
func (r *outageRun) wasSlowBefore(at time.Time) bool {
	for i, next := range r.phases[1:] {
		if r.phases[i].state == serverSlow && !next.start.After(at) && at.Sub(next.start) < slowestResponse {
			return true
		}
	}
	return false
}

// findViolation returns the promise that the result of q breaks, or "".
func (r *outageRun) findViolation(q clientQuery, isEverSilent bool) string {
	address := q.address()
	back, isQuick := r.heldSince(q, serverQuick)
	due := back.Add(promisedReturn)
	isBack := isQuick && q.asked.After(due)

	if address == officeAddr {
		if isBack && q.Answer[0].Header().Ttl > 1 {
			return "the first upstream's answer is served stale, although it is back"
		}
		return ""
	}

	issued, isSecond := r.issued[address]
	isStale := isSecond && q.ended().Sub(issued) > promisedCache+roundTrips

	// A slow server loses queries when it restarts, and until its next response, those are silence.
	opened, isOpen := r.heldSince(q, serverQuick, serverSlow)
	maySeemSilent := isEverSilent || r.wasSlowBefore(opened) && q.asked.Sub(opened) < slowestResponse+promisedReturn

	// An answer may be cached, also by a prefetch, or shared with a query that was asked in time.
	isCached := isSecond && issued.Before(due)
	isSharedWithEarlier := func(p clientQuery) bool {
		return p.name == q.name && p.address() == address && !p.asked.After(due) &&
			p.ended().Before(due.Add(promisedShortWait)) && q.ended().Sub(p.ended()) <= promisedCache
	}
	showsReturn := func(p clientQuery) bool {
		return p.isNew && p.address() == officeAddr && p.asked.After(issued) && p.ended().Before(q.asked)
	}

	switch {
	case isSecond && time.Duration(q.Answer[0].Header().Ttl)*time.Second > promisedCache:
		return "clients may cache the second upstream's answer for too long"
	case isStale && (isBack || slices.ContainsFunc(r.queries, showsReturn)):
		return "the second upstream's answer is served stale, although the first is back"
	case isBack && !isCached && !slices.ContainsFunc(r.queries, isSharedWithEarlier):
		return fmt.Sprint("the first upstream has been back for ", q.asked.Sub(back))
	case !maySeemSilent && q.isNew && isOpen && q.asked.Sub(opened) > redialDelay+roundTrips:
		return "a closed port has started a skip"
	}
	return ""
}

// Whatever outages the first upstream has, and whenever clients ask, it has its place again soon after its return.
func TestOutages(t *testing.T) {
	for seed := range scale.Seeds(t, 100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		options := []string{"", "", "timeout:4", "timeout:8", "use-vc", "use-vc"}[rng.IntN(6)]
		runListed(t, options, []func(query){silent, silent}, func(w *testbed) {
			r := &outageRun{testbed: w, rng: rng, first: w.replaceFirst(silent), issued: map[string]time.Time{}}
			r.checkOutages(seed)
		})
	}
}

func (r *outageRun) checkOutages(seed uint64) {
	states := []serverState{serverQuick, serverQuick, serverSlow, serverClosed}
	isEverSilent := r.rng.IntN(3) > 0
	if isEverSilent {
		states = append(states, serverSilent, serverSilent, serverCutOff, serverOff, serverQuick)
	}

	for range 20 {
		r.ups[1].set(r.answerAsSecond)
		if r.rng.IntN(4) == 0 { // so that stale answers are due
			r.ups[1].set(silent)
		}

		if r.rng.IntN(4) == 0 { // a restart
			r.enter(serverClosed)
			r.askTogether(2)
			time.Sleep(2 * time.Millisecond)
		}

		r.enter(states[r.rng.IntN(len(states))])
		for range 1 + r.rng.IntN(3) {
			longest := []time.Duration{time.Second, 3 * time.Second, 15 * time.Second}[r.rng.IntN(3)]
			r.runClients(r.drawDuration(longest/3, longest))
		}
	}

	synctest.Sleep(r.f.cfg.Timeout)
	for _, q := range r.queries {
		if violation := r.findViolation(q, isEverSilent); violation != "" {
			r.Fatalf("seed %d: %s got %s at %v after %v: %s",
				seed, q.name, q.address(), q.asked.Sub(r.phases[0].start), q.took, violation)
		}
	}

	before := r.f.Stats().Upstreams
	time.Sleep(time.Hour)
	for i, u := range r.f.Stats().Upstreams {
		if u.Asked != before[i].Asked {
			r.Errorf("seed %d: an idle forwarder sent %d queries", seed, u.Asked-before[i].Asked)
		}
	}
}

// askSteadily asks for new names for d, and returns how many were delayed, and the longest delay.
func (w *testbed) askSteadily(d, gap time.Duration, burst int) (delayed int, longest time.Duration) {
	var results []*result
	for start := time.Now(); time.Since(start) < d; time.Sleep(gap) {
		for i := range burst {
			results = append(results, w.ask(question(fmt.Sprint(time.Now().UnixNano(), ".", i, ".test."), mdns.TypeA)))
		}
	}

	for _, r := range results {
		w.want(w.wait(r), mdns.RcodeSuccess, publicAddr)
		longest = max(longest, r.took)
		if r.took > roundTrips {
			delayed++
		}
	}
	return delayed, longest
}

// A dead upstream delays one steady query a second, and after a pause those of one short wait.
func TestCostOfAnOutage(t *testing.T) {
	const seconds = 10
	for seed := range scale.Seeds(t, 100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		options := []string{"", "use-vc", "timeout:2"}[rng.IntN(3)]
		runListed(t, options, []func(query){office, public}, func(w *testbed) {
			w.wantOffice()
			w.ups[0].set(silent)
			w.askSteadily(6*time.Second, 500*time.Millisecond, 1)

			for range 4 {
				time.Sleep(time.Duration(rng.IntN(1<<rng.IntN(17))) * time.Millisecond)
				gap, burst := time.Duration(50+rng.IntN(700))*time.Millisecond, 1+rng.IntN(4)
				delayed, longest := w.askSteadily(seconds*time.Second, gap, burst)

				allowed := seconds + burst*int(1+minProbeTurn/gap)
				if delayed > allowed || longest > minProbeTurn+roundTrips {
					w.Fatalf("seed %d: %d queries were delayed by up to %v, want %d", seed, delayed, longest, allowed)
				}
			}
		})
	}
}

// Linux reports a closed port to a peer once a second, and drops the other queries.
func TestClosedPortWithLimitedICMPStaysCheap(t *testing.T) {
	runListed(t, "", []func(query){silent, public}, func(w *testbed) {
		first := w.replaceFirst(silent)

		var results []*result
		for i := range 400 {
			if i%20 == 0 {
				first.closePort()
			}
			results = append(results, w.ask(question(fmt.Sprint(i, ".test."), mdns.TypeA)))
			time.Sleep(2 * time.Millisecond)
			first.openPort()
			time.Sleep(48 * time.Millisecond)
		}

		delayed := 0
		for _, r := range results[200:] {
			if w.wait(r).took > roundTrips {
				delayed++
			}
		}
		if delayed > 10 {
			w.Errorf("%d queries were delayed in 10 s", delayed)
		}
	})
}

func TestStaleFallback(t *testing.T) {
	const name = "git.office.test."
	for _, isClosed := range []bool{false, true} {
		runListed(t, "", []func(query){silent, public}, func(w *testbed) {
			first := w.replaceFirst(silent)
			if isClosed {
				first.closePort()
			}
			w.lookUpAll(name, "wiki.office.test.")
			w.ups[1].set(silent)
			time.Sleep(time.Minute)

			// While both are down, only the first query waits for the second upstream.
			w.wantAddr(name, publicAddr, staleDelay)
			for range 50 {
				time.Sleep(300 * time.Millisecond)
				w.wantAddr(name, publicAddr, 0)
			}

			// The first is back unseen, and so slow for this name that a stale answer would be due.
			first.set(func(q query) {
				if q.name() == name {
					after(2*time.Second, office)(q)
				} else {
					office(q)
				}
			})
			first.openPort()
			time.Sleep(promisedReturn)
			w.wantAddr(name, officeAddr, 2*time.Second+roundTrips)
		})
	}
}

// A stale answer costs steady queries no wait, and ends 2 s after the return of any upstream.
func TestStaleAnswerEndsWithTheOutage(t *testing.T) {
	const name, changedAddr = "git.office.test.", "10.0.0.9"
	changed := after(150*time.Millisecond, func(q query) { q.answer(q.name() + " 300 IN A " + changedAddr) })

	for seed := range scale.Seeds(t, 100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		options := []string{"", "use-vc"}[rng.IntN(2)]
		upstreams := []func(query){shortLivedOffice, public}[:1+rng.IntN(2)]
		failure := []func(query){silent, failingWith(mdns.RcodeServerFailure)}[rng.IntN(2)]
		gap := time.Duration(100+rng.IntN(800)) * time.Millisecond

		runListed(t, options, upstreams, func(w *testbed) {
			w.wantAddr(name, officeAddr, roundTrips)
			for _, u := range w.ups {
				u.set(failure)
			}
			time.Sleep(2 * time.Second)
			w.wantAddr(name, officeAddr, staleDelay)

			const seconds = 40
			w.ups[0].queries()
			for start := time.Now(); time.Since(start) < seconds*time.Second; time.Sleep(gap) {
				w.wantAddr(name, officeAddr, 0)
			}
			isOther := func(q query) bool { return q.name() != name }
			if got := slices.DeleteFunc(w.ups[0].queries(), isOther); len(got) > 2*seconds+2 {
				w.Errorf("%d queries in %d s, want a recheck and a health check a second", len(got), seconds)
			}

			time.Sleep(time.Duration(rng.IntN(10_000)) * time.Millisecond)
			w.wantAddr(name, officeAddr, time.Duration(len(w.ups))*minProbeTurn)

			w.ups[rng.IntN(len(w.ups))].set(changed)
			time.Sleep(promisedReturn)
			w.wantAddr(name, changedAddr, promisedShortWait)
		})
	}
}

// The first upstream returns while a query waits for the second, or runs into its timeout.
func TestOlderQueryHidesNoReturn(t *testing.T) {
	const name = "git.office.test."
	for _, second := range []func(query){after(4500*time.Millisecond, public), silent} {
		for _, isDown := range []bool{false, true} {
			for outage := 100 * time.Millisecond; outage < 10*time.Second; outage += 300 * time.Millisecond {
				runListed(t, "", []func(query){silent, public}, func(w *testbed) {
					if isDown {
						w.lookUpAll("a.example.org.", "b.example.org.")
					}
					w.ups[1].set(second)
					older := w.ask(question(name, mdns.TypeA))

					time.Sleep(outage)
					w.ups[0].set(after(150*time.Millisecond, office))
					synctest.Sleep(promisedReturn)

					if isCached := older.done > 0 && older.Rcode == mdns.RcodeSuccess; !isCached {
						w.wantAddr(name, officeAddr, promisedShortWait)
					}
				})
			}
		}
	}
}

func TestLateFallbackReplacesNoAnswerOfTheFirst(t *testing.T) {
	const name = "git.office.test."
	runListed(t, "", []func(query){shortLivedOffice, after(4*time.Second, public)}, func(w *testbed) {
		w.wantAddr(name, officeAddr, roundTrips)
		w.ups[0].set(failingWith(mdns.RcodeServerFailure))
		time.Sleep(2 * time.Second)
		w.wantAddr(name, officeAddr, staleDelay)

		w.ups[0].set(office)
		for range 10 {
			time.Sleep(500 * time.Millisecond)
			w.wantAddr(name, officeAddr, roundTrips)
		}
	})
}

func TestStaleFallbackOutlastsTheSkipOfItsQuery(t *testing.T) {
	runListed(t, "", []func(query){silent, public}, func(w *testbed) {
		w.lookUpAll("git.office.test.", "wiki.office.test.")
		time.Sleep(time.Minute)
		w.wantAddr("probe.test.", publicAddr, promisedShortWait)

		w.ups[1].set(silent)
		time.Sleep(500 * time.Millisecond)
		w.wantAddr("git.office.test.", publicAddr, staleDelay)
	})
}

func TestShedQueryGetsNoFallbackOnceTheFirstIsBack(t *testing.T) {
	upstreams := []func(query){failingWith(mdns.RcodeServerFailure), public}
	runTestbed(t, Config{Order: OrderListed, MaxInFlight: 1}, upstreams, func(w *testbed) {
		w.wantAddr("git.office.test.", publicAddr, roundTrips)
		w.ups[0].set(after(100*time.Millisecond, office))
		time.Sleep(time.Minute)

		w.ask(question("wiki.office.test.", mdns.TypeA))
		w.want(w.resolve("git.office.test.", mdns.TypeA), mdns.RcodeServerFailure)
	})
}
