package gateway_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// trackPods makes shop/web the pods on these hosts, each on a node of its name. It calls between after the first.
func (l *lab) trackPods(port clusterparts.ServicePort, between func(), hosts ...string) *service.Tracker {
	tracker := l.followTracker(clusterparts.Service{Ports: []clusterparts.ServicePort{port}})
	expect(l, "error", tracker.Sync(1), nil)
	for i, host := range hosts {
		pod := l.webPod(host)
		pod.Node = host
		expect(l, "error", tracker.SetPod(pod), nil)
		synctest.Wait()
		if i == 0 {
			between()
		}
	}
	return tracker
}

// expectOnlyALastingSuspicionMoves has a client whose session is at the node a.
func (l *lab) expectOnlyALastingSuspicionMoves(tracker *service.Tracker, isAtHome func() bool) {
	l.Helper()
	for range 3 {
		tracker.SetSuspects([]string{"a"})
		time.Sleep(time.Second)
		expect(l, "at home during a brief suspicion", isAtHome(), true)

		tracker.SetSuspects(nil)
		synctest.Wait()
		expect(l, "at home after a brief suspicion", isAtHome(), true)
	}

	tracker.SetSuspects([]string{"a"})
	time.Sleep(2 * time.Second)
	expect(l, "at home after 2 s of suspicion", isAtHome(), false)
}

var toWeb = []gateway.Backend{{Service: "shop/web"}}

func TestSessionOutlastsABriefSuspicion(t *testing.T) {
	inLab(t, func(l *lab) {
		l.startNamed("a", "b")
		l.serve(gateway.Route{Name: "r", Backends: toWeb, Sticky: &gateway.StickyCookie{}})

		var session string
		begin := func() { session = sessionOf(l, l.get("/")) }
		tracker := l.trackPods(clusterparts.ServicePort{Port: 8080}, begin, "a", "b")

		tracker.SetSuspects([]string{"a"})
		synctest.Wait()
		expect(l, "new clients at b", l.tallyVerdicts(20, "/")["b"], 20)
		tracker.SetSuspects(nil)

		l.expectOnlyALastingSuspicionMoves(tracker, func() bool { return l.get("/", session).text == "a" })
	})
}

func TestLoginOutlastsABriefSuspicion(t *testing.T) {
	inLab(t, func(l *lab) {
		l.startNTLMBackend("a", new(atomic.Int64))
		l.startNTLMBackend("b", new(atomic.Int64))
		l.serve(gateway.Route{Name: "r", Backends: toWeb})

		tracker := l.trackPods(clusterparts.ServicePort{Port: 8080}, func() {
			l.get("/", "Authorization: NTLM hello")
			l.get("/", "Authorization: NTLM admin")
		}, "a", "b")
		l.expectOnlyALastingSuspicionMoves(tracker, func() bool { return l.get("/").verdict() == "admin" })
	})
}

func TestUDPSessionOutlastsABriefSuspicion(t *testing.T) {
	inLab(t, func(l *lab) {
		l.startDatagramBackend("a")
		l.startDatagramBackend("b")
		spec := udpOn(":53")
		spec.Streams[0].Backends = toWeb
		l.open(gateway.Config{}, spec)

		conn, session := l.dialDatagrams(), ""
		begin := func() { session = udpSessionOf(l, conn, "x") }
		tracker := l.trackPods(clusterparts.ServicePort{Port: 53, Protocol: clusterparts.UDP}, begin, "a", "b")
		l.expectOnlyALastingSuspicionMoves(tracker, func() bool { return udpSessionOf(l, conn, "x") == session })
	})
}

func TestBriefSuspicionBeginsNoSlowStart(t *testing.T) {
	inLab(t, func(l *lab) {
		l.startNamed("a", "b")
		balance := &gateway.Balance{Algorithm: gateway.RoundRobin, SlowStart: time.Minute}
		l.serve(gateway.Route{Name: "r", Backends: []gateway.Backend{{Service: "shop/web", Balance: balance}}})
		tracker := l.trackPods(clusterparts.ServicePort{Port: 8080}, func() {}, "a", "b")
		time.Sleep(time.Minute)

		tracker.SetSuspects([]string{"a"})
		time.Sleep(time.Second)
		tracker.SetSuspects(nil)
		synctest.Wait()
		expect(l, "requests of a", l.tallyVerdicts(40, "/")["a"], 20)
	})
}
