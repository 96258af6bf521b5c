package silence

import (
	"net"
	"syscall"
	"time"
)

// sensor reads what the network stack knows of a connection's peer.
type sensor interface {
	// read reports on the given period, which ends now.
	read(period time.Duration) reading

	setKeepAlive(keepAlive)
}

// keepAlive is how often an idle connection asks for an acknowledgement.
type keepAlive uint8

const (
	keepAliveOwn      keepAlive = iota // as its dialer has set it
	keepAliveFrequent                  // each second
	keepAliveOff                       // never, so that the kernel does not give up before Monitor.Timeout
)

type reading struct {
	isHeard       bool // the peer has sent a packet within the period
	hasUnacked    bool // data is not yet acknowledged
	isOverdue     bool // data or a probe has been sent and not acknowledged; false while the peer's window is closed
	hasUnread     bool // received data waits for the application
	roundTripTime time.Duration
}

// newSensor takes the time that the dial took, as an estimate of the round-trip time.
func newSensor(c net.Conn, dialTime time.Duration) sensor {
	if s := newKernelSensor(c); s != nil {
		return s
	}
	if simulated, ok := c.(simulatedConn); ok {
		return simulatedSensor{simulated}
	}

	remote, isTCP := c.RemoteAddr().(*net.TCPAddr)
	if _, isSocket := c.(syscall.Conn); isSocket && isTCP && remote.IP.IsLoopback() {
		return loopbackSensor{}
	}

	return blindSensor{dialTime}
}

// simulatedConn is a connection of a network in memory, which has no packets to acknowledge.
type simulatedConn interface{ IsPeerReachable() bool }

type simulatedSensor struct{ conn simulatedConn }

func (simulatedSensor) setKeepAlive(keepAlive) {}

func (s simulatedSensor) read(time.Duration) reading {
	isReachable := s.conn.IsPeerReachable()
	return reading{isHeard: isReachable, hasUnacked: !isReachable, isOverdue: !isReachable}
}

// loopbackSensor is for a peer on this machine, which cannot have lost power.
type loopbackSensor struct{}

func (loopbackSensor) setKeepAlive(keepAlive)     {}
func (loopbackSensor) read(time.Duration) reading { return reading{isHeard: true} }

// blindSensor sees no acknowledgements, which leaves the decision to received data and dials.
type blindSensor struct{ roundTripTime time.Duration }

func (blindSensor) setKeepAlive(keepAlive) {}

func (s blindSensor) read(time.Duration) reading {
	return reading{isOverdue: true, roundTripTime: s.roundTripTime}
}
