package udpbatch

import (
	"net"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// Replies to spoofed, nonexistent neighbors wait in the kernel for a MAC address. They must not delay other replies.
func TestNobodyWaitsForMissingNeighbours(t *testing.T) {
	n := nstest.New(t)
	node, pod := n.Host("node"), n.Host("pod")
	n.Link(node, pod, "10.9.0.1/16", "10.9.0.2/16")
	node.SetSysctl("net.ipv4.neigh.pod.mcast_solicit", "1000") // seconds until neighbor resolution fails

	var s *mmsgSocket
	if err := node.Do(func() error {
		sockets, err := Listen(t.Context(), "10.9.0.1:53", 1, 1000)
		if err == nil {
			s = sockets[0].(*mmsgSocket)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}

	ended, heard := make(chan struct{}), make(chan struct{})
	defer func() { s.Close(); <-ended }()

	hear := sync.OnceFunc(func() { close(heard) })
	go func() {
		defer close(ended)
		for i := 0; ; {
			messages, err := s.Read()
			if err != nil {
				return
			}

			for j := range messages {
				m := &messages[j]
				m.Reply = m.Room
				if len(m.Data) > 1 { // pretend that it came from one of len(m.Data) neighbors
					i++
					s.names[j][6], s.names[j][7] = 7, byte(i%len(m.Data))
				} else if m.Data[0] == 'z' {
					hear()
				}

				if i%2 == 0 {
					s.Send(m.ReturnPath(), m.Reply) //nolint:errcheck // it may be lost
					m.Reply = nil
				}
			}

			s.Write()
		}
	}()

	c, err := pod.DialContext(t.Context(), "udp", "10.9.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	for range 100 {
		for range 50 {
			if _, err := c.Write(make([]byte, 10)); err != nil {
				t.Fatal(err)
			}
		}

		if _, err := c.Write([]byte("a")); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 1000)); err != nil {
			t.Fatalf("a client that is there: %v", err)
		}
	}

	// This many pending replies fill the socket buffer. Replies are dropped, but the socket keeps serving.
	for range 20_000 {
		if _, err := c.Write(make([]byte, 250)); err != nil {
			t.Fatal(err)
		}
	}

	for tick := time.NewTicker(10 * time.Millisecond); ; {
		if _, err := c.Write([]byte("z")); err != nil {
			t.Fatal(err)
		}
		select {
		case <-heard:
			tick.Stop()
			return
		case <-tick.C:
		}
	}
}

// A socket that always has datagrams yields to other goroutines, including those that wait for the network.
func TestBusySocketYields(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	sockets, err := Listen(t.Context(), "127.0.0.1:0", 1, 0)
	if err != nil {
		t.Fatal(err)
	}

	other, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	busy := sockets[0].(*mmsgSocket)
	for range batchLen { // the socket echoes them to itself forever
		if _, err := busy.WriteTo(make([]byte, 1), busy.LocalAddr()); err != nil {
			t.Fatal(err)
		}
	}

	heard := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer other.Close()
	defer busy.Close()

	wg.Go(func() {
		for buf := make([]byte, 1); ; {
			if _, _, err := other.ReadFrom(buf); err != nil {
				return
			}
			heard <- struct{}{}
		}
	})

	// On a busy machine, a thread that has fetched the event may be kept from passing it on. So the median round
	// counts.
	var rounds []int
	for range 21 {
		if _, err := busy.WriteTo(make([]byte, 1), other.LocalAddr()); err != nil {
			t.Fatal(err)
		}

		read := 0
		for waits := true; waits; {
			messages, err := busy.Read()
			if err != nil {
				t.Fatal(err)
			}

			for i := range messages {
				messages[i].Reply = messages[i].Data
			}

			busy.Write()
			select {
			case <-heard:
				waits = false
			default:
			}

			read += len(messages)
		}

		rounds = append(rounds, read)
	}

	slices.Sort(rounds)
	if rounds[len(rounds)/2] > 10*batchLen {
		t.Errorf("nobody else ran for so many datagrams: %v", rounds)
	}
}

// A second Listen on an address fails, and the sockets of the first share its clients.
func TestAddressIsTaken(t *testing.T) {
	sockets, err := Listen(t.Context(), "127.0.0.1:0", 2, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer sockets[0].Close()
	defer sockets[1].Close()

	address := sockets[0].(*mmsgSocket).LocalAddr()
	if others, err := Listen(t.Context(), address.String(), 1, 0); err == nil {
		others[0].Close()
		t.Error("two have one address")
	}

	const clients = 64 // the chance that all hash to one of two sockets is 1 in 2^63
	for range clients {
		c, err := net.Dial("udp", address.String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Write([]byte("a")); err != nil {
			t.Fatal(err)
		}
	}

	for i, s := range sockets {
		s.(*mmsgSocket).SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := s.Read(); err != nil {
			t.Errorf("socket %d: %v", i, err)
		}
	}
}

// gVisor rejects each bind after the first.
func TestListenMakesDoWithOneSocket(t *testing.T) {
	for allowed := range 2 {
		binds := 0
		lc := net.ListenConfig{Control: func(string, string, syscall.RawConn) error {
			binds++
			if binds > allowed {
				return syscall.EADDRINUSE
			}
			return nil
		}}

		sockets, err := ListenWith(t.Context(), lc, "udp", "127.0.0.1:0", 4, 0)
		if len(sockets) != allowed || (err == nil) != (allowed > 0) {
			t.Errorf("%d binds allowed: %d sockets, %v", allowed, len(sockets), err)
		}
		for _, s := range sockets {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}
