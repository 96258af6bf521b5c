package udpbatch

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

// echo replies with each datagram and its sender's address. The reply is deferred if the datagram starts with "later".
func echo(t *testing.T, s Socket, wg *sync.WaitGroup) {
	wg.Go(func() {
		for {
			messages, err := s.Read()
			if err != nil {
				return
			}

			for i := range messages {
				m := &messages[i]
				reply := append(m.Room[:0], fmt.Sprintf("%s %v", m.Data, m.From)...)
				if string(m.Data[:min(5, len(m.Data))]) != "later" {
					m.Reply = reply
					continue
				}

				to, reply := m.ReturnPath(), bytes.Clone(reply)
				wg.Go(func() {
					if err := s.Send(to, reply); err != nil {
						t.Error(err)
					}
				})
			}

			s.Write()
		}
	})
}

func ask(t *testing.T, to, text string) {
	t.Helper()
	c, err := net.Dial("udp", to) // a connected socket drops replies from other addresses
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := c.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}

	buf := make([]byte, 5000)
	n, err := c.Read(buf)
	if err != nil {
		t.Fatalf("to %s: %v", to, err)
	}

	if want := fmt.Sprintf("%s %v", text[:min(len(text), requestLen)], c.LocalAddr()); string(buf[:n]) != want {
		t.Errorf("to %s: %q, want %q", to, buf[:n], want)
	}
}

func TestListen(t *testing.T) {
	leak.Check(t)
	for _, address := range []string{"127.0.0.1:0", "[::1]:0", "0.0.0.0:0", ":0"} {
		sockets, err := Listen(t.Context(), address, 3, 3000)
		if err != nil {
			t.Fatal(err)
		}

		var wg sync.WaitGroup
		for _, s := range sockets {
			echo(t, s, &wg)
		}

		_, port, _ := net.SplitHostPort(sockets[0].(interface{ LocalAddr() net.Addr }).LocalAddr().String())
		to := map[string][]string{"127.0.0.1:0": {"127.0.0.1"}, "[::1]:0": {"::1"}}[address]
		if to == nil {
			to = []string{"127.0.0.1", "::1"}
			if runtime.GOOS == "linux" && !loopback.IsSingle() {
				to = append(to, "127.0.0.2", "127.7.7.7")
			}
		}

		for _, host := range to {
			for range 5 {
				ask(t, net.JoinHostPort(host, port), "now")
				ask(t, net.JoinHostPort(host, port), "later")
			}
			ask(t, net.JoinHostPort(host, port), string(make([]byte, 2500)))
		}

		for _, s := range sockets {
			s.Close()
		}

		wg.Wait()
		if _, err := sockets[0].Read(); err == nil {
			t.Error("a closed socket reads")
		}
	}
}

func TestListenNeedsAnAddressOfTheMachine(t *testing.T) {
	if os.Getenv("CLUSTERPARTS_EMULATOR") == "wine" {
		t.Skip("Wine binds a UDP socket to any address")
	}

	if _, err := Listen(t.Context(), "192.0.2.1:0", 2, 100); err == nil {
		t.Error("listens on somebody else's address")
	}
}

func TestFromPacketConn(t *testing.T) {
	leak.Check(t)
	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	for range 2 {
		echo(t, FromPacketConn(pc, 3000), &wg)
	}

	ask(t, pc.LocalAddr().String(), "now")
	ask(t, pc.LocalAddr().String(), "later")
	pc.Close()
	wg.Wait()
}

// Reads and writes do not allocate.
func TestNoAllocations(t *testing.T) {
	sockets, err := Listen(t.Context(), ":0", 1, 100)
	if err != nil {
		t.Fatal(err)
	}

	s := sockets[0]
	defer s.Close()

	_, port, _ := net.SplitHostPort(s.(interface{ LocalAddr() net.Addr }).LocalAddr().String())
	c, err := net.Dial("udp", "127.0.0.1:"+port)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	buf := make([]byte, 100)
	n := testing.AllocsPerRun(100, func() {
		for range 5 {
			c.Write(buf[:1])
		}

		for got := 0; got < 5; {
			messages, err := s.Read()
			if err != nil {
				t.Fatal(err)
			}
			for i := range messages {
				messages[i].Reply = append(messages[i].Room[:0], messages[i].Data...)
			}
			s.Write()
			got += len(messages)
		}

		for range 5 {
			if _, err := c.Read(buf); err != nil {
				t.Fatal(err)
			}
		}
	})

	if runtime.GOOS == "linux" && n > 0 {
		t.Errorf("%v allocations", n)
	}
}
