package podnet

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
)

const (
	// checkDelay is how soon open connections are compared with the policies after either has changed. One check
	// covers all changes of that time.
	checkDelay = 250 * time.Millisecond
	// denialGrace is how long a connection stays that the policies deny. A closed one cannot be opened again, and a
	// policy that denies all is often written just before its exceptions.
	denialGrace = time.Second
)

// dialedFlow is what the policies judge of a connection.
type dialedFlow struct {
	from     netip.Addr // zero for the gateway, whose address may change
	to       netip.AddrPort
	protocol clusterparts.Protocol
}

// openConns closes the connections that the policies have come to deny, where no kernel cuts them. It has no timer
// while nothing changes. It is safe for concurrent use.
type openConns struct {
	isDenied func(dialedFlow) bool

	mu       sync.Mutex
	flows    map[dialedFlow]*flowConns
	isDue    bool        // something has changed since the last check began
	timer    *time.Timer // nil unless a check is scheduled or runs
	checking sync.WaitGroup
	closed   bool
}

type flowConns struct {
	conns       []net.Conn
	deniedSince time.Time // zero while it is allowed
}

// add returns what the caller is to use in place of c. It asks for a check, since the policies may have changed during
// the dial, and since a check forgets the connections that their users have closed.
func (o *openConns) add(flow dialedFlow, c net.Conn) net.Conn {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.closed {
		return c
	}
	if o.flows == nil {
		o.flows = map[dialedFlow]*flowConns{}
	}
	if o.flows[flow] == nil {
		o.flows[flow] = &flowConns{}
	}

	c = observeClose(c)
	f := o.flows[flow]
	f.conns, f.deniedSince = append(f.conns, c), time.Time{} // the policies have just admitted the flow

	o.isDue = true
	o.scheduleCheck()
	return c
}

// recheck is called when the policies may have changed.
func (o *openConns) recheck() {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.isDue = true
	o.scheduleCheck()
}

// scheduleCheck needs mu.
func (o *openConns) scheduleCheck() {
	if !o.isDue || o.timer != nil || len(o.flows) == 0 {
		return
	}

	o.checking.Add(1)
	o.timer = time.AfterFunc(checkDelay, func() {
		defer o.checking.Done()
		o.closeDenied()

		o.mu.Lock()
		defer o.mu.Unlock()

		o.timer = nil
		o.scheduleCheck()
	})
}

func (o *openConns) closeDenied() {
	for _, flow := range o.beginCheck() {
		for _, c := range o.noteVerdict(flow, o.isDenied(flow)) {
			c.Close()
		}
	}
}

// beginCheck forgets the connections that have been closed, and returns the flows of the others.
func (o *openConns) beginCheck() (flows []dialedFlow) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.isDue = false
	for flow, f := range o.flows {
		f.conns = slices.DeleteFunc(f.conns, isClosed)
		if len(f.conns) == 0 {
			delete(o.flows, flow)
		} else {
			flows = append(flows, flow)
		}
	}

	return flows
}

// noteVerdict returns the connections to close.
func (o *openConns) noteVerdict(flow dialedFlow, isDenied bool) []net.Conn {
	o.mu.Lock()
	defer o.mu.Unlock()

	switch f := o.flows[flow]; {
	case f == nil: // o is closed
	case !isDenied:
		f.deniedSince = time.Time{}
	case f.deniedSince.IsZero():
		f.deniedSince, o.isDue = time.Now(), true
	case time.Since(f.deniedSince) < denialGrace:
		o.isDue = true
	default:
		delete(o.flows, flow)
		return f.conns
	}

	return nil
}

// close leaves the connections to their users.
func (o *openConns) close() {
	o.mu.Lock()
	o.closed, o.flows = true, nil
	if o.timer != nil && o.timer.Stop() {
		o.checking.Done()
	}
	o.mu.Unlock()

	o.checking.Wait()
}
