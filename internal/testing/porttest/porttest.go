// Package porttest gives tests a port for a program that has to know its address before it listens. Where port 0 will
// do, use port 0.
//
// A port that the kernel chose for a listener which was then closed is not safe: the kernel may give it to the next
// listener, or to any outgoing connection. So the ports here are below the ranges from which systems choose, and each
// is reserved among all test processes by a listener on a second port.
package porttest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

const (
	firstPort = 10000
	portCount = 10000 // the listeners that reserve the ports take the next portCount
	maxTries  = 100
)

// Port returns a TCP port that is free on the loopback network. No other call returns the port until the test
// has ended.
func Port(t testing.TB) uint16 {
	t.Helper()

	var err error
	for range maxTries {
		port := firstPort + rand.IntN(portCount)
		err = reserve(t, port)
		if err == nil {
			return uint16(port)
		}
	}

	t.Fatalf("finding a free port: %v", err)
	return 0
}

// Addr returns a [Port] of 127.0.0.1, as host:port.
func Addr(t testing.TB) string {
	t.Helper()
	return loopback(int(Port(t)))
}

// Addrs returns n results of [Addr].
func Addrs(t testing.TB, n int) (addrs []string) {
	t.Helper()
	for range n {
		addrs = append(addrs, Addr(t))
	}
	return addrs
}

func loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

func reserve(t testing.TB, port int) error {
	reservation, err := net.Listen("tcp", loopback(port+portCount))
	if err != nil {
		return err
	}
	t.Cleanup(func() { reservation.Close() })

	// Another program may have the port.
	trial, err := net.Listen("tcp", loopback(port))
	if err != nil {
		return err
	}

	return trial.Close()
}
