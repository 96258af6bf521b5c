package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// runOnCore calls f on a thread that is bound to one core. A process that f starts stays bound to it.
func runOnCore(core int, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var all, one unix.CPUSet
	one.Set(core)
	if err := unix.SchedGetaffinity(0, &all); err != nil {
		return err
	}
	if err := unix.SchedSetaffinity(0, &one); err != nil {
		return err
	}

	return errors.Join(f(), unix.SchedSetaffinity(0, &all))
}

// chooseCores returns the first and the last core that this process may use.
func chooseCores() (generator, proxy int, err error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return 0, 0, err
	}

	var cores []int
	for core := 0; len(cores) < set.Count(); core++ {
		if set.IsSet(core) {
			cores = append(cores, core)
		}
	}

	if len(cores) < 2 {
		return 0, 0, fmt.Errorf("%w: it needs two cores", errUnjudged)
	}

	return cores[0], cores[len(cores)-1], nil
}

// loadGenerator is the HTTP/1.1 clients and two backends in one thread, which polls without sleeping. It must cost less
// than the fastest proxy, so it copies no large body: the backends use sendfile, and the clients let the kernel discard
// it. The backends answer only during a call of runPhase.
type loadGenerator struct {
	epoll    int
	sockets  map[int32]*loadSocket
	backends []string // their addresses
	requests [][]byte // are sent in turn
	sent     int
	events   [256]unix.EpollEvent
	buffer   [4096]byte

	// These belong to the current clients.
	bodyBytes    int
	lengthHeader []byte // that a response must have, in lower case
	response     []byte
	responseFile int // has the same bytes
	idle         []*loadSocket
	inFlight     int
	latencies    []time.Duration
}

type socketRole int

const (
	listenerRole socketRole = iota
	backendRole
	clientRole
)

type loadSocket struct {
	fd   int
	role socketRole
	head []byte // of the message, as far as it has come

	written   int64 // by a backend, of the response
	isBlocked bool  // it waits for room to write the rest

	due    time.Time // when a client's request was to be sent; zero if it has none
	unread int       // of the response's body
}

var endOfHead = []byte("\r\n\r\n")

// newLoadGenerator returns a generator whose requests are spread at random over the routes of so many hosts.
func newLoadGenerator(hosts int) (*loadGenerator, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}

	g := &loadGenerator{epoll: epoll, sockets: map[int32]*loadSocket{}}
	g.responseFile, err = unix.MemfdCreate("response", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, errors.Join(err, unix.Close(epoll))
	}

	for _, route := range rand.Perm(hosts * routesPerHost) {
		g.requests = append(g.requests,
			fmt.Appendf(nil, "GET %sitems/42 HTTP/1.1\r\nHost: %s\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n",
				routePrefix(route%routesPerHost), routeHost(route/routesPerHost)))
	}

	for range 2 {
		if err := g.addBackend(); err != nil {
			g.close()
			return nil, err
		}
	}

	return g, nil
}

func (g *loadGenerator) close() {
	for _, s := range g.sockets {
		g.closeSocket(s)
	}
	unix.Close(g.responseFile)
	unix.Close(g.epoll)
}

func (g *loadGenerator) closeSocket(s *loadSocket) {
	delete(g.sockets, int32(s.fd))
	unix.Close(s.fd)
}

// addSocket takes fd over, also if it fails.
func (g *loadGenerator) addSocket(fd int, role socketRole) (*loadSocket, error) {
	s := &loadSocket{fd: fd, role: role}
	g.sockets[int32(fd)] = s
	return s, errors.Join(unix.SetNonblock(fd, true), unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1),
		unix.EpollCtl(g.epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}))
}

func (g *loadGenerator) addBackend() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}

	err = errors.Join(unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), unix.Listen(fd, 4096))
	if err != nil {
		return errors.Join(err, unix.Close(fd))
	}

	if _, err := g.addSocket(fd, listenerRole); err != nil {
		return err
	}

	name, err := unix.Getsockname(fd)
	if addr, ok := name.(*unix.SockaddrInet4); ok {
		g.backends = append(g.backends, fmt.Sprint("127.0.0.1:", addr.Port))
	}

	return err
}

// connectClients replaces the clients by new ones of addr, and sets the size of the backends' response.
func (g *loadGenerator) connectClients(addr string, load httpLoad) error {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return err
	}

	for _, s := range g.sockets {
		if s.role == clientRole {
			g.closeSocket(s)
		}
	}

	g.idle, g.inFlight, g.bodyBytes = nil, 0, load.bodyBytes
	g.lengthHeader = fmt.Appendf(nil, "\r\ncontent-length: %d\r\n", load.bodyBytes)

	g.response = fmt.Appendf(nil,
		"HTTP/1.1 200 OK\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Type: text/plain\r\n"+
			"Content-Length: %d\r\n\r\n%s", load.bodyBytes, bytes.Repeat([]byte("x"), load.bodyBytes))
	if _, err := unix.Pwrite(g.responseFile, g.response, 0); err != nil {
		return err
	}

	for range load.clients {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}

		if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}); err != nil {
			return errors.Join(err, unix.Close(fd))
		}

		s, err := g.addSocket(fd, clientRole)
		if err != nil {
			return err
		}

		g.idle = append(g.idle, s)
	}

	return nil
}

// phaseResult has the latency of each request, and the time until the last was answered.
type phaseResult struct {
	latencies []time.Duration
	elapsed   time.Duration
}

func (r *phaseResult) add(more phaseResult) {
	r.latencies, r.elapsed = append(r.latencies, more.latencies...), r.elapsed+more.elapsed
}

func (r *phaseResult) perSecond() float64 { return float64(len(r.latencies)) / r.elapsed.Seconds() }

func (r *phaseResult) p99Micros() float64 {
	slices.Sort(r.latencies)
	return float64(r.latencies[len(r.latencies)*99/100].Nanoseconds()) / 1000
}

// closedLoop is the rate at which each client asks again as soon as it has its answer.
const closedLoop = 0

// runFor is runPhase for a fixed time.
func (g *loadGenerator) runFor(ctx context.Context, rate float64, length time.Duration) (phaseResult, error) {
	return g.runPhase(ctx, rate, func(elapsed time.Duration) bool { return elapsed >= length })
}

// runPhase sends requests until isOver, and waits for their answers. Any answer but 200 with the whole body is an
// error.
//
// With a rate, requests are due at the times of a Poisson process whatever the server does, and their latency counts
// from then, even if no client was free: a stall shows in all the requests that it delays (no coordinated omission).
func (g *loadGenerator) runPhase(
	ctx context.Context, rate float64, isOver func(elapsed time.Duration) bool,
) (phaseResult, error) {
	const answerLimit = 20 * time.Second
	g.latencies = g.latencies[:0]

	start := time.Now()
	due, end := start, time.Time{}
	for {
		now := time.Now()
		if rate == closedLoop && end.IsZero() {
			due = now
		}

		for len(g.idle) > 0 && !due.After(now) && (end.IsZero() || due.Before(end)) {
			if err := g.sendRequest(due); err != nil {
				return phaseResult{}, err
			}
			if rate != closedLoop {
				due = due.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second)))
			}
		}

		switch {
		case ctx.Err() != nil:
			return phaseResult{}, ctx.Err()
		case end.IsZero():
			if isOver(now.Sub(start)) {
				end = now
			}
		case g.inFlight == 0:
			return phaseResult{slices.Clone(g.latencies), now.Sub(start)}, nil
		case now.Sub(end) > answerLimit:
			return phaseResult{}, fmt.Errorf("%d requests have no answer after %v", g.inFlight, answerLimit)
		}

		if err := g.pollSockets(); err != nil {
			return phaseResult{}, err
		}
	}
}

func (g *loadGenerator) sendRequest(due time.Time) error {
	s, request := g.idle[len(g.idle)-1], g.requests[g.sent%len(g.requests)]
	g.idle, s.due = g.idle[:len(g.idle)-1], due
	g.sent++
	g.inFlight++
	n, err := unix.Write(s.fd, request)
	if err == nil && n < len(request) {
		err = io.ErrShortWrite
	}
	return prefixError("sending a request", err)
}

func (g *loadGenerator) pollSockets() error {
	n, err := unix.EpollWait(g.epoll, g.events[:], 0)
	if err != nil {
		return ignoreRetry(err)
	}

	for _, event := range g.events[:n] {
		switch s := g.sockets[event.Fd]; {
		case s == nil: // closed, but a child that is starting still has a copy
		case s.role == listenerRole:
			fd, _, err := unix.Accept4(s.fd, unix.SOCK_CLOEXEC)
			if err == nil {
				_, err = g.addSocket(fd, backendRole)
			}
			if ignoreRetry(err) != nil {
				return err
			}
		case s.role == backendRole:
			if ignoreRetry(g.serveRequest(s)) != nil {
				g.closeSocket(s) // a proxy may close its connections; if that loses a request, the client notices
			}
		default:
			if err := ignoreRetry(g.readResponse(s)); err != nil {
				return fmt.Errorf("reading a response: %w", err)
			}
		}
	}

	return nil
}

func ignoreRetry(err error) error {
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
		return nil
	}
	return err
}

func (g *loadGenerator) readHead(s *loadSocket) error {
	n, err := unix.Read(s.fd, g.buffer[:])
	if err != nil {
		return err
	}
	if n == 0 {
		return io.ErrUnexpectedEOF
	}
	s.head = append(s.head, g.buffer[:n]...)
	return nil
}

func (g *loadGenerator) serveRequest(s *loadSocket) (err error) {
	if !s.isBlocked {
		if err := g.readHead(s); err != nil || !bytes.HasSuffix(s.head, endOfHead) {
			return err
		}
		s.head, s.written = s.head[:0], 0
	}

	var n int
	if rest, offset := g.response[s.written:], s.written; len(rest) <= len(g.buffer) {
		n, err = unix.Write(s.fd, rest)
	} else {
		n, err = unix.Sendfile(s.fd, g.responseFile, &offset, len(rest))
	}

	if ignoreRetry(err) != nil {
		return err
	}

	s.written += int64(max(n, 0))
	if s.isBlocked == (s.written < int64(len(g.response))) {
		return nil
	}

	event := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(s.fd)}
	s.isBlocked = !s.isBlocked
	if s.isBlocked {
		event.Events = unix.EPOLLOUT
	}

	return unix.EpollCtl(g.epoll, unix.EPOLL_CTL_MOD, s.fd, &event)
}

func (g *loadGenerator) readResponse(s *loadSocket) error {
	if s.unread > 0 {
		// With MSG_TRUNC, TCP discards the bytes and needs no buffer. One more is asked for, to notice a body that is
		// too long.
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(s.fd), 0, uintptr(s.unread+1), unix.MSG_TRUNC, 0, 0)
		if errno != 0 {
			return errno
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		s.unread -= int(n)
	} else {
		if err := g.readHead(s); err != nil {
			return err
		}

		end := bytes.Index(s.head, endOfHead)
		if s.due.IsZero() {
			return errors.New("bytes without a request")
		} else if end < 0 {
			return nil
		}

		head := s.head[:end+len(endOfHead)]
		for i, b := range head {
			if 'A' <= b && b <= 'Z' {
				head[i] = b - 'A' + 'a'
			}
		}

		if !bytes.HasPrefix(head, []byte("http/1.1 200 ")) || !bytes.Contains(head, g.lengthHeader) {
			return fmt.Errorf("want status 200 and %d bytes, got %q", g.bodyBytes, head)
		}

		s.head, s.unread = s.head[:0], g.bodyBytes-(len(s.head)-len(head))
	}

	if s.unread < 0 {
		return errors.New("the body is too long")
	}

	if s.unread == 0 {
		g.latencies, g.idle, s.due = append(g.latencies, time.Since(s.due)), append(g.idle, s), time.Time{}
		g.inFlight--
	}

	return nil
}
