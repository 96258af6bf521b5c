package silence

import (
	"context"
	"errors"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// ErrSilent is the cause of a connection that was aborted because its packets went unacknowledged.
var ErrSilent = errors.New("the endpoint acknowledges no packets")

// Owner is the user of a Monitor. Its methods are called with no lock held.
type Owner interface {
	// Probe connects to the endpoint, and gives up within seconds. The Monitor closes the connection at once.
	Probe(context.Context) (net.Conn, error)

	// Go runs a function in a goroutine, or drops it if the owner has closed.
	Go(func())

	// Changed is called after the result of IsSilent has changed.
	Changed()

	// Suspected is called when the endpoint may be silent, more than a second before a request fails for that. The
	// owner can then Check the endpoints that the request would try next, which may be on the same machine.
	Suspected()
}

// Monitor watches one endpoint. It has no timer and no goroutine unless a request, a dial or a Check is in progress, or
// data is unacknowledged. All methods are safe for concurrent use.
type Monitor struct {
	Owner Owner // required; set before the first use

	// Timeout is how long requests in flight wait for an acknowledgement before their connections are aborted. It is
	// set before the first use, and counts as at least DefaultTimeout. Timeout does not delay IsSilent.
	Timeout time.Duration

	requests  atomic.Int64
	isRunning atomic.Bool // the timer is set; changed under mu
	isSilent  atomic.Bool // changed under mu

	mu       sync.Mutex
	conns    map[*Conn]struct{}
	witness  *Conn // the connection that is tested for all; nil: none
	timer    *time.Timer
	lastTick time.Time

	lastHeard  time.Time
	quietTicks int  // in a row in which nothing was heard
	dials      int  // of the owner, in progress
	isChecking bool // the probe of Check is in progress
	probeTicks int  // since the first probe of this silence; 0: there was none

	hasProbeResponse bool            // since the last tick
	probeCtx         context.Context // of the probes; nil before the first one
	cancelProbes     context.CancelFunc
}

// IsSilent reports whether the endpoint should be avoided. It stays true until the endpoint responds to a request, a
// dial or a Check.
func (m *Monitor) IsSilent() bool { return m.isSilent.Load() }

// Begin counts a request in flight, and must be followed by End.
func (m *Monitor) Begin() {
	m.requests.Add(1)
	if !m.isRunning.Load() {
		m.update(m.start)
	}
}

// End follows Begin.
func (m *Monitor) End() { m.requests.Add(-1) }

// Check dials the endpoint, unless the Monitor is busy or has just heard from the endpoint. Check does not wait, and is
// cheap enough to call for each request that avoids a silent endpoint.
func (m *Monitor) Check() {
	if m.isRunning.Load() {
		return
	}

	var startProbe func()
	m.update(func() {
		if m.isRunning.Load() || time.Since(m.lastHeard) < tick {
			return
		}
		m.start()
		m.isChecking, m.probeTicks = true, 1
		startProbe = m.prepareProbe()
	})

	if startProbe != nil {
		startProbe()
	}
}

// Dial runs a dial of the owner's, whose result shows whether the endpoint is silent. The connection is not watched.
func (m *Monitor) Dial(dial func() (net.Conn, error)) (net.Conn, error) {
	began := time.Now()
	m.update(func() {
		m.dials++
		m.start()
	})

	conn, err := dial()
	m.update(func() {
		m.dials--
		switch {
		case isResponse(err):
			m.noteHeard()
		case isUnreachable(err) && !m.lastHeard.After(began) && !isCutShort(err, began):
			m.isSilent.Store(true)
		}
	})

	return conn, err
}

// DialWatched is Dial for a connection that carries requests.
func (m *Monitor) DialWatched(dial func() (net.Conn, error)) (*Conn, error) {
	began := time.Now()
	conn, err := m.Dial(dial)
	if err != nil {
		return nil, err
	}

	c := &Conn{Conn: conn, monitor: m, sensor: newSensor(conn, time.Since(began))}
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.conns == nil {
		m.conns = map[*Conn]struct{}{}
	}

	m.conns[c] = struct{}{}
	return c, nil
}

// isResponse counts a rejected connection too, which only a running machine can send.
func isResponse(dialErr error) bool {
	return dialErr == nil || platform.IsConnRefused(dialErr)
}

func isUnreachable(dialErr error) bool {
	return isTimeout(dialErr) || platform.IsHostUnreachable(dialErr) || platform.IsNetUnreachable(dialErr)
}

func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		platform.IsConnTimedOut(err)
}

// isCutShort reports whether a dial had too little time for its timeout to say anything of the endpoint.
func isCutShort(dialErr error, began time.Time) bool {
	return isTimeout(dialErr) && time.Since(began) < ticksUntilProbe*tick
}

// Abort resets all watched connections.
func (m *Monitor) Abort(cause error) {
	m.mu.Lock()
	conns := slices.Collect(maps.Keys(m.conns))
	m.mu.Unlock()

	for _, c := range conns {
		c.Abort(cause)
	}
}

// Pause stops the timer and cancels the probes, unless a request is in flight. The next use starts the Monitor again.
func (m *Monitor) Pause() {
	m.update(func() {
		if m.isRunning.Load() {
			m.stopUnlessBusy()
		}
	})
}

// update runs change under the lock, and tells the owner if that has changed IsSilent.
func (m *Monitor) update(change func()) {
	m.mu.Lock()
	wasSilent := m.isSilent.Load()
	change()
	hasChanged := m.isSilent.Load() != wasSilent
	m.mu.Unlock()

	if hasChanged {
		m.Owner.Changed()
	}
}

// start needs mu.
func (m *Monitor) start() {
	if m.isRunning.Swap(true) {
		return
	}

	m.lastTick, m.quietTicks, m.probeTicks = time.Now(), 0, 0
	if m.timer == nil {
		m.timer = time.AfterFunc(tick, func() { m.Owner.Go(m.runTick) })
	} else {
		m.timer.Reset(tick)
	}
}

// stopUnlessBusy needs mu.
func (m *Monitor) stopUnlessBusy() (isStopped bool) {
	// Begin counts its request before it reads isRunning, so one of the two sees the other.
	m.isRunning.Store(false)
	if m.requests.Load() > 0 {
		m.isRunning.Store(true)
		return false
	}

	m.timer.Stop()
	m.isChecking, m.witness = false, nil
	for c := range m.conns {
		c.setKeepAlive(keepAliveOwn)
		c.quietTicks, c.probesPassed = 0, 0
	}

	m.endProbes()
	return true
}

// noteHeard needs mu.
func (m *Monitor) noteHeard() {
	m.lastHeard, m.quietTicks, m.probeTicks, m.isChecking = time.Now(), 0, 0, false
	m.isSilent.Store(false)
}

// prepareProbe needs mu. Its result starts a dial, and is called without mu.
func (m *Monitor) prepareProbe() (start func()) {
	if m.probeCtx == nil {
		m.probeCtx, m.cancelProbes = context.WithCancel(context.Background())
	}

	ctx := m.probeCtx
	return func() { m.Owner.Go(func() { m.probe(ctx) }) }
}

func (m *Monitor) probe(ctx context.Context) {
	conn, err := m.Owner.Probe(ctx)
	if err == nil {
		conn.Close()
	}

	m.update(func() {
		switch {
		case isResponse(err):
			m.hasProbeResponse = true
			m.noteHeard()
		case ctx.Err() != nil:
		case platform.IsOutOfSockets(err): // which says nothing against the endpoint
			m.probeTicks, m.isChecking = 0, false
		case m.isChecking:
			m.isChecking = false
			m.isSilent.Store(m.isSilent.Load() || isUnreachable(err))
		}
	})
}

// endProbes needs mu.
func (m *Monitor) endProbes() {
	if m.probeCtx != nil {
		m.cancelProbes()
		m.probeCtx, m.cancelProbes = nil, nil
	}
}
