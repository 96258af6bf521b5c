package silence

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// kernelSensor reads TCP_INFO.
type kernelSensor struct {
	raw      syscall.RawConn
	replaced []socketOption // the settings of keep-alive to restore
	maxRTO   int            // to restore, in milliseconds; 0: it is unchanged
}

type socketOption struct{ level, name, value int }

// frequentKeepAlive has so many probes that a lossy link does not make the kernel give up.
var frequentKeepAlive = []socketOption{
	{unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 20},
	{unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1},
	{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
	{unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 1},
}

// tcpMaxRTO is TCP_RTO_MAX_MS, which also bounds the interval of window probes, which otherwise doubles.
const tcpMaxRTO = 44

// newKernelSensor returns nil unless conn is a TCP socket, or wraps one as a tls.Conn does.
func newKernelSensor(conn net.Conn) sensor {
	if wrapper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return newKernelSensor(wrapper.NetConn())
	}

	socket, ok := conn.(syscall.Conn)
	if _, isTCP := conn.LocalAddr().(*net.TCPAddr); !ok || !isTCP {
		return nil
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}

	return &kernelSensor{raw: raw}
}

func (s *kernelSensor) read(period time.Duration) (r reading) {
	_ = s.raw.Control(func(fd uintptr) { // a closed socket has nothing to report
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}

		unread, _ := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
		r = reading{
			isHeard:       time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond < period,
			hasUnacked:    info.Unacked > 0 || info.Notsent_bytes > 0,
			isOverdue:     info.Unacked > 0 || info.Probes > 0,
			hasUnread:     unread > 0,
			roundTripTime: time.Duration(info.Rtt) * time.Microsecond,
		}

		s.capProbeInterval(int(fd), info)
	})

	return r
}

// capProbeInterval stands in for keep-alive, which the kernel suspends while data waits for the peer's window to open.
func (s *kernelSensor) capProbeInterval(fd int, info *unix.TCPInfo) {
	isWindowClosed := info.Unacked == 0 && info.Notsent_bytes > 0
	switch {
	case isWindowClosed && s.maxRTO == 0:
		s.maxRTO, _ = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, tcpMaxRTO)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpMaxRTO, max(1000, 2*int(info.Rtt/1000))) // Linux 6.15
	case !isWindowClosed && s.maxRTO > 0:
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpMaxRTO, s.maxRTO) // the socket had that value
		s.maxRTO = 0
	}
}

func (s *kernelSensor) setKeepAlive(mode keepAlive) {
	_ = s.raw.Control(func(fd uintptr) { // as above
		for _, o := range s.replaced {
			_ = unix.SetsockoptInt(int(fd), o.level, o.name, o.value) // the socket had that value
		}
		s.replaced = nil

		switch mode {
		case keepAliveOwn:
		case keepAliveFrequent:
			for _, option := range frequentKeepAlive {
				s.replaceOption(int(fd), option)
			}
		case keepAliveOff:
			s.replaceOption(int(fd), socketOption{unix.SOL_SOCKET, unix.SO_KEEPALIVE, 0})
		}
	})
}

// replaceOption skips an option that the kernel lacks.
func (s *kernelSensor) replaceOption(fd int, o socketOption) {
	old, err := unix.GetsockoptInt(fd, o.level, o.name)
	if err != nil {
		return
	}

	if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err == nil {
		s.replaced = append(s.replaced, socketOption{o.level, o.name, old})
	}
}
