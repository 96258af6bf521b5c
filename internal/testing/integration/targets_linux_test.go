package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// targetTimeout is missed only by a hang. The packages' own tests check the times, on a virtual clock.
const targetTimeout = 30 * time.Second

// targetEvent is what happens to backendA, which has all traffic until then.
type targetEvent struct {
	name         string
	then         readiness
	resetRemoved bool // the option
	isSilent     bool

	next    backendID // gets new connections and requests, and the next datagram of a flow
	isReset bool      // otherwise connections and requests in flight stay
}

var targetEvents = []targetEvent{
	{name: "unready", then: readiness{backendA: false, backendB: true}, resetRemoved: true, next: backendB},
	{name: "removed", then: readiness{backendB: true}, next: backendB},
	{name: "removed with reset", then: readiness{backendB: true}, resetRemoved: true, next: backendB, isReset: true},
	{name: "changed", then: readiness{backendAMoved: true}, next: backendAMoved},
	{name: "changed with reset", then: readiness{backendAMoved: true}, resetRemoved: true, next: backendAMoved, isReset: true},
	{name: "silent", then: readiness{backendA: true, backendB: true}, resetRemoved: true, isSilent: true, next: backendB},
}

// targetPlane is a row of the table.
type targetPlane struct {
	name string
	open func(l *targetLab, resetRemoved bool) *dataPlane

	protocols        []string
	without          []string // events that the plane cannot know of
	balancesRequests bool     // otherwise a pooled connection is an established one
	resetsOnPacket   bool     // a reset follows only the client's next packet
}

var targetPlanes = []targetPlane{
	{name: "kernel proxy", open: openKernelProxy, protocols: targetProtocols, without: []string{"silent"}},
	{name: "userspace proxy", open: openUserspaceProxy, protocols: targetProtocols},
	{name: "Dialer", open: openDialer, protocols: targetProtocols},
	{name: "Transport", open: openTransport, protocols: []string{"http1", "http2"}, balancesRequests: true},
	{name: "gateway", open: openGateway, protocols: targetProtocols, balancesRequests: true},
	{name: "zones", open: openZones, protocols: targetProtocols, without: []string{"unready", "silent"}, resetsOnPacket: true},
}

// TestOneRuleForTargets checks the rule of docs/parts/service.md in every data plane, with real packets.
func TestOneRuleForTargets(t *testing.T) {
	scale.Gate(t)

	for _, row := range targetPlanes {
		for _, event := range targetEvents {
			if !slices.Contains(row.without, event.name) {
				t.Run(row.name+"/"+event.name, func(t *testing.T) {
					t.Parallel()
					checkTargetRule(newTargetLab(t), row, event)
				})
			}
		}
	}
}

// flowCheck is traffic of one protocol that has begun before the event.
type flowCheck struct {
	afterEvent  func() error // while the backends hold their requests, and backendA may be silent
	afterResume func() error
}

func checkTargetRule(l *targetLab, row targetPlane, event targetEvent) {
	defer l.release()
	c := targetCell{l, row.open(l, event.resetRemoved), row, event}
	l.must(c.plane.set(readiness{backendA: true}))

	checks := map[string]flowCheck{}
	for _, protocol := range row.protocols {
		switch {
		case protocol == "tcp":
			checks[protocol] = c.beginTCP()
		case protocol != "udp":
			checks[protocol] = c.beginHTTP(protocol)
		case !event.isSilent: // no sender can tell that of a UDP service
			checks[protocol] = c.beginUDP()
		}
	}

	l.must(c.plane.set(event.then))
	resume := func() {}
	if event.isSilent {
		resume = l.silenceA()
	}

	results := make(chan error)
	for protocol, check := range checks {
		go func() { results <- inProtocol(protocol, check.afterEvent()) }()
	}
	for range checks {
		if err := <-results; err != nil {
			l.Error(err)
		}
	}

	resume()
	l.release()
	for protocol, check := range checks {
		if err := inProtocol(protocol, check.afterResume()); err != nil {
			l.Error(err)
		}
	}
}

func inProtocol(protocol string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", protocol, err)
	}
	return nil
}

// targetCell is a plane and an event.
type targetCell struct {
	lab   *targetLab
	plane *dataPlane
	row   targetPlane
	event targetEvent
}

// newFlows is how many new connections or requests must all reach the next backend.
const newFlows = 8

func (c targetCell) dial(protocol string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(c.lab.Context(), targetTimeout)
	defer cancel()
	return c.plane.dial(ctx, protocol, c.plane.address(protocol))
}

func (c targetCell) dialBackendA(protocol string) net.Conn {
	conn, err := c.dial(protocol)
	c.lab.must(err)
	c.lab.closeAtEnd(conn)
	c.lab.must(askOn(conn).expect("at first", backendA))
	return conn
}

func (c targetCell) beginUDP() flowCheck {
	conn := c.dialBackendA("udp")
	check := func() error { return askOn(conn).expect("the next datagram", c.event.next) }
	return flowCheck{check, check}
}

func (c targetCell) beginTCP() flowCheck {
	established := c.dialBackendA("tcp")
	afterEvent := func() error {
		for range newFlows {
			conn, err := c.dial("tcp")
			if err != nil {
				return err
			}

			err = askOn(conn).expect("a new connection", c.event.next)
			conn.Close()
			if err != nil {
				return err
			}
		}
		return nil
	}

	return flowCheck{afterEvent, func() error {
		if !c.event.isReset {
			return askOn(established).expect("the established connection", backendA)
		}

		ask := receiveOn
		if c.row.resetsOnPacket {
			ask = askOn
		}
		if got := ask(established); !errors.Is(got.err, syscall.ECONNRESET) {
			return fmt.Errorf("the established connection: %+v, want a reset", got)
		}
		return nil
	}}
}

func (c targetCell) beginHTTP(protocol string) flowCheck {
	pooled, url := c.plane.newClient(c.lab, protocol), "http://"+c.plane.address(protocol)
	began := time.Now()
	inFlight := make(chan response, 1)
	go func() { inFlight <- c.get(pooled, url+"/hold") }()
	select {
	case <-c.lab.held:
	case got := <-inFlight:
		c.lab.Fatalf("%s: the request is not held: %+v", protocol, got)
	}
	c.lab.must(c.get(pooled, url).expect("at first", backendA))

	// A request that is cut off may be repeated at the next backend.
	isCutOff := c.event.isReset || c.event.isSilent && c.row.balancesRequests
	awaitCutOff := func() error {
		if got := <-inFlight; got.from == backendA || os.IsTimeout(got.err) && time.Since(began) >= targetTimeout {
			return fmt.Errorf("the request in flight: %+v, want it cut off", got)
		}
		return nil
	}

	afterEvent := func() error {
		if isCutOff && !c.row.resetsOnPacket {
			if err := awaitCutOff(); err != nil {
				return err
			}
		}

		for range newFlows {
			client := pooled
			if !c.row.balancesRequests {
				client = c.plane.newClient(c.lab, protocol)
			}
			if err := c.get(client, url).expect("a new request", c.event.next); err != nil {
				return err
			}
		}
		return nil
	}

	return flowCheck{afterEvent, func() error {
		switch {
		case !isCutOff:
			return (<-inFlight).expect("the request in flight", backendA)
		case c.row.resetsOnPacket: // the client sends nothing, so only a new request on its connection is reset
			if got := c.get(pooled, url); got.from == backendA {
				return errors.New("a pooled connection still reaches the old backend")
			}
		}
		return nil
	}}
}

// response is the name that a backend has sent, or an error.
type response struct {
	from backendID
	err  error
}

func (r response) expect(what string, want backendID) error {
	if r.err != nil {
		return fmt.Errorf("%s: want %q: %w", what, want, r.err)
	}
	if r.from != want {
		return fmt.Errorf("%s: reached %q, want %q", what, r.from, want)
	}
	return nil
}

func askOn(conn net.Conn) response {
	if _, err := io.WriteString(conn, "who?\n"); err != nil {
		return response{err: err}
	}
	return receiveOn(conn)
}

func receiveOn(conn net.Conn) response {
	conn.SetReadDeadline(time.Now().Add(targetTimeout))
	buf := make([]byte, 100)
	n, err := conn.Read(buf)
	return response{backendID(buf[:n]), err}
}

func (c targetCell) get(client *http.Client, url string) response {
	request, err := http.NewRequestWithContext(c.lab.Context(), http.MethodGet, url, nil)
	if err != nil {
		return response{err: err}
	}

	resp, err := client.Do(request)
	if err != nil {
		return response{err: err}
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	return response{backendID(strings.TrimSpace(string(body))), err}
}
