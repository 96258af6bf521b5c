package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/udpbatch"
	"golang.org/x/sys/unix"
)

const (
	floodTurn     = 300 * time.Millisecond
	floodTurns    = 5  // plus as many turns of closed-loop queries
	floodTries    = 10 // extra turns if other processes took the CPU
	floodSegments = 60 // queries per system call (UDP_SEGMENT)
)

func dnsFlood(ctx context.Context) (f overloadResult, err error) {
	path, err := buildProgram(ctx, "./embedded/names")
	if err != nil {
		return f, err
	}

	all, err := dnsRequests(0)
	if err != nil {
		return f, err
	}

	var requests []byte // all of one length, which UDP_SEGMENT requires
	length := len(all[len(all)-1])
	for _, r := range all {
		if len(r) == length {
			requests = append(requests, r...)
		}
	}

	s, err := startDNS(ctx, path, "ours", "", 0)
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, s.close()) }()

	right := func(reply []byte) bool { return reply[7] == 1 }
	if _, err := s.measureQueryCost(ctx, all, right); err != nil {
		return f, err
	}

	f.before, err = residentMB(s.pid)
	if err != nil {
		return f, err
	}

	for range floodTurns {
		from, answers := time.Now(), 0
		for time.Since(from) < floodTurn {
			n, err := sendQueries(ctx, s.addr, all, 0, right)
			if err != nil {
				return f, err
			}
			answers += n
		}

		most := float64(answers) / time.Since(from).Seconds()
		f.most += most / floodTurns

		n, err := s.sendAtRate(ctx, requests, length, 3*most)
		for try := 0; try < floodTries && errors.Is(err, errUnjudged); try++ {
			n, err = s.sendAtRate(ctx, requests, length, 3*most)
		}

		if err != nil {
			return f, err
		}

		f.answers += n / floodTurns
	}

	f.after, err = residentMB(s.pid)
	return f, err
}

// sendAtRate sends requests at a fixed rate, without waiting for responses, and returns the responses per second.
func (s *dnsServer) sendAtRate(ctx context.Context, requests []byte, length int, rate float64) (float64, error) {
	sockets, err := udpbatch.Listen(ctx, "127.0.0.1:0", 1, 0)
	if err != nil {
		return 0, err
	}
	defer sockets[0].Close() //nolint:errcheck // best-effort cleanup

	conn, ok := sockets[0].(interface {
		syscall.Conn
		WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
		SetReadDeadline(time.Time) error
	})
	if !ok {
		return 0, fmt.Errorf("%w: no batches here", errUnjudged)
	}

	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}

	var refused error
	err = raw.Control(func(fd uintptr) {
		refused = unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, length)
	})

	if err := errors.Join(err, refused, conn.SetReadDeadline(time.Now().Add(floodTurn))); err != nil {
		return 0, err
	}

	sent, failed := 0, make(chan error, 1)
	from := time.Now()
	go func() {
		for time.Since(from) < floodTurn {
			if float64(sent) > rate*time.Since(from).Seconds() {
				time.Sleep(100 * time.Microsecond) // yield the CPU to the server
				continue
			}

			at := sent % (len(requests)/length - floodSegments) * length
			if _, err := conn.WriteToUDPAddrPort(requests[at:at+floodSegments*length], s.addr); err != nil {
				failed <- err
				return
			}

			sent += floodSegments
		}

		failed <- nil
	}()

	answers := 0
	for {
		messages, err := sockets[0].Read()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		} else if err != nil {
			return 0, errors.Join(err, <-failed)
		}
		answers += len(messages)
	}

	if err := <-failed; err != nil {
		return 0, err
	}
	if took := time.Since(from).Seconds(); float64(sent)/took < 0.9*rate {
		return 0, fmt.Errorf("%w: this machine asks %.0f questions a second, not %.0f",
			errUnjudged, float64(sent)/took, rate)
	}

	return float64(answers) / floodTurn.Seconds(), nil
}

// residentMB is how much memory a process has, in MB.
func residentMB(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var size, pages int
	_, err = fmt.Sscan(string(text), &size, &pages)
	return float64(pages*os.Getpagesize()) / 1e6, err
}
