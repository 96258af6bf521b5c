package podnet

import (
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
)

// holdTime is how long a denied TCP connection is held before it is reset, as in netpolicy's rules. A reset cannot be
// undone, and a policy that denies all is often written just before its exceptions.
const holdTime = 5 * time.Second

// dialedFlow is what the policies judge of a connection.
type dialedFlow struct {
	from     netip.Addr // zero for the gateway, whose address may change
	to       netip.AddrPort
	protocol clusterparts.Protocol
}

// ends returns the addresses as the policies have them.
func (f dialedFlow) ends() [2]netip.Addr {
	return [2]netip.Addr{f.from, f.to.Addr().Unmap().WithZone("")}
}

// openConns applies the policies to open connections, where no kernel does. A dial or a change costs only the flows
// that it touches, and there is no timer unless one is denied. It is safe for concurrent use.
type openConns struct {
	isDenied func(dialedFlow) bool // is called under mu, so that no verdict overtakes a later one

	mu        sync.Mutex
	flows     map[dialedFlow]*openFlow
	byAddr    map[netip.Addr]map[*openFlow]bool
	held      map[*openFlow]bool
	resetting sync.WaitGroup
	closed    bool
}

type openFlow struct {
	dialedFlow
	conns      map[*guardedConn]bool
	resetTimer *time.Timer // nil unless it is TCP and held
}

// add returns what the caller is to use in place of c.
func (o *openConns) add(flow dialedFlow, c net.Conn) net.Conn {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.closed {
		return c
	}

	f, isKnown := o.flows[flow]
	if !isKnown {
		f = o.addFlow(flow)
	}

	guarded := &guardedConn{Conn: c, isStream: flow.protocol == clusterparts.TCP}
	guarded.forget = func() { o.forgetConn(f, guarded) }
	f.conns[guarded] = true

	if !isKnown || o.held[f] { // the policies may have changed during the dial
		o.judge(f)
	}
	return guarded.forUser()
}

// addFlow needs mu.
func (o *openConns) addFlow(flow dialedFlow) *openFlow {
	if o.flows == nil {
		o.flows, o.held = map[dialedFlow]*openFlow{}, map[*openFlow]bool{}
		o.byAddr = map[netip.Addr]map[*openFlow]bool{}
	}

	f := &openFlow{dialedFlow: flow, conns: map[*guardedConn]bool{}}
	o.flows[flow] = f
	for _, a := range f.ends() {
		if o.byAddr[a] == nil {
			o.byAddr[a] = map[*openFlow]bool{}
		}
		o.byAddr[a][f] = true
	}
	return f
}

func (o *openConns) forgetConn(f *openFlow, c *guardedConn) {
	o.mu.Lock()
	defer o.mu.Unlock()

	delete(f.conns, c)
	if len(f.conns) == 0 && o.flows[f.dialedFlow] == f {
		o.removeFlow(f)
	}
}

// removeFlow needs mu. It returns the flow's connections.
func (o *openConns) removeFlow(f *openFlow) (conns map[*guardedConn]bool) {
	o.cancelReset(f)
	delete(o.flows, f.dialedFlow)
	delete(o.held, f)
	for _, a := range f.ends() {
		delete(o.byAddr[a], f)
		if len(o.byAddr[a]) == 0 {
			delete(o.byAddr, a)
		}
	}

	conns, f.conns = f.conns, nil
	return conns
}

// recheck judges all flows, or those of some addresses. The held ones are always among them, since a pod that has gone
// may have taken its policies along.
func (o *openConns) recheck(addrs []netip.Addr, all bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if all {
		for _, f := range o.flows {
			o.judge(f)
		}
		return
	}

	touched := maps.Clone(o.held)
	for _, a := range addrs {
		maps.Copy(touched, o.byAddr[a])
	}
	for f := range touched {
		o.judge(f)
	}
}

// judge holds or releases a flow. It needs mu.
func (o *openConns) judge(f *openFlow) {
	isDenied := o.isDenied(f.dialedFlow)
	if !isDenied && !o.held[f] {
		return
	}

	for c := range f.conns {
		c.setHeld(isDenied)
	}

	if !isDenied {
		delete(o.held, f)
		o.cancelReset(f)
		return
	}

	o.held[f] = true
	if f.protocol == clusterparts.TCP && f.resetTimer == nil {
		o.scheduleReset(f)
	}
}

// scheduleReset needs mu.
func (o *openConns) scheduleReset(f *openFlow) {
	var timer *time.Timer
	o.resetting.Add(1)
	timer = time.AfterFunc(holdTime, func() {
		defer o.resetting.Done()

		var conns map[*guardedConn]bool
		o.mu.Lock()
		if f.resetTimer == timer { // otherwise it was cancelled too late to be stopped
			conns = o.removeFlow(f)
		}
		o.mu.Unlock()

		for c := range conns {
			c.reset()
		}
	})
	f.resetTimer = timer
}

// cancelReset needs mu.
func (o *openConns) cancelReset(f *openFlow) {
	if f.resetTimer != nil && f.resetTimer.Stop() {
		o.resetting.Done()
	}
	f.resetTimer = nil
}

// close resets the streams that are held, since nothing would release them. It leaves the others to their users.
func (o *openConns) close() {
	held := map[*guardedConn]bool{}

	o.mu.Lock()
	o.closed = true
	for _, f := range o.flows {
		isWaiting := f.resetTimer != nil
		if conns := o.removeFlow(f); isWaiting {
			maps.Copy(held, conns)
		}
	}
	o.mu.Unlock()

	for c := range held {
		c.reset()
	}
	o.resetting.Wait()
}
