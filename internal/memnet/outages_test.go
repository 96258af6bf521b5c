package memnet_test

import (
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestPartitionStallsStreams(t *testing.T) {
	bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		ca, cb := connect(t, a, b)
		n.Partition([]string{"a"}, []string{"b"})
		write(t, ca, "late")
		cb.SetReadDeadline(time.Now().Add(20 * time.Second))
		_, err := cb.Read(make([]byte, 1))
		fails(t, "reading across a partition", err, os.ErrDeadlineExceeded)
		cb.SetReadDeadline(time.Time{})
		n.Heal()
		read(t, cb, "late")
	})
}

func TestGroups(t *testing.T) {
	bubble(t, memnet.Config{DialTimeout: time.Second}, func(t *testing.T, n *memnet.Net) {
		names := []string{"a", "b", "c", "d", "e"}
		for _, x := range names {
			l, err := n.Host(x).Listen(t.Context(), "tcp", ":1")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
		}

		n.Partition([]string{"a", "b"}, []string{"b", "c"}) // b is in both, d and e in neither
		for _, x := range names {
			for _, y := range names {
				c, err := n.Host(x).DialContext(t.Context(), "tcp", y+":1")
				if err == nil {
					c.Close()
				}
				want := x == y || x == "b" && strings.Contains("ac", y) || y == "b" && strings.Contains("ac", x) ||
					x > "c" && y > "c"
				if (err == nil) != want {
					t.Errorf("%s to %s: %v, want reachable: %v", x, y, err, want)
				}
			}
		}
	})
}

// A connection whose peer cannot be reached ends after Timeout, however it is used.
func TestSilence(t *testing.T) {
	silences := map[string]func(n *memnet.Net){
		"partition":     func(n *memnet.Net) { n.Partition([]string{"b"}) },
		"cut way there": func(n *memnet.Net) { n.Cut("a", "b") },
		"cut way back":  func(n *memnet.Net) { n.Cut("b", "a") },
		"paused":        func(n *memnet.Net) { n.Host("b").Pause() },
		"crashed":       func(n *memnet.Net) { n.Host("b").Crash(memnet.Silent) },
	}

	uses := map[string]func(c net.Conn) error{
		"read":  func(c net.Conn) error { _, err := c.Read(make([]byte, 1)); return err },
		"write": func(c net.Conn) error { _, err := c.Write(make([]byte, 1<<20)); return err },
	}
	for sname, silence := range silences {
		for uname, use := range uses {
			t.Run(sname+"/"+uname, func(t *testing.T) {
				bubble(t, memnet.Config{Timeout: 7 * time.Second}, func(t *testing.T, n *memnet.Net) {
					ca, _ := connect(t, n.Host("a"), n.Host("b"))
					silence(n)
					var err error
					if d := took(func() { err = use(ca) }); d != 7*time.Second {
						t.Errorf("took %v", d)
					}
					fails(t, uname, err, syscall.ETIMEDOUT)
					_, err = ca.Write([]byte("x"))
					fails(t, "writing later", err, syscall.ETIMEDOUT)
				})
			})
		}
	}
}

func TestCrash(t *testing.T) {
	t.Run("reset", func(t *testing.T) {
		bubble(t, memnet.Config{Link: memnet.Link{Latency: time.Second}}, func(t *testing.T, n *memnet.Net) {
			ca, cb := connect(t, n.Host("a"), n.Host("b"))
			l, err := n.Host("b").Listen(t.Context(), "tcp", ":9")
			if err != nil {
				t.Fatal(err)
			}

			write(t, cb, "last words")
			n.Host("b").Crash(memnet.Reset)
			_, err = cb.Read(make([]byte, 1))
			fails(t, "reading on the crashed host", err, net.ErrClosed)
			_, err = l.Accept()
			fails(t, "accepting on the crashed host", err, net.ErrClosed)
			read(t, ca, "last words")
			_, err = ca.Read(make([]byte, 1))
			fails(t, "reading from the crashed host", err, syscall.ECONNRESET)

			l, err = n.Host("b").Listen(t.Context(), "tcp", ":9")
			if err != nil {
				t.Errorf("listening after the crash: %v", err)
			} else {
				l.Close()
			}
		})
	})

	t.Run("silent", func(t *testing.T) {
		bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
			a, b := n.Host("a"), n.Host("b")
			ca, _ := connect(t, a, b)
			b.Crash(memnet.Silent)
			_, err := b.Listen(t.Context(), "tcp", ":9")
			fails(t, "listening on the dead", err, syscall.ENETDOWN)
			_, err = b.ListenPacket(t.Context(), "udp", ":9")
			fails(t, "listening on the dead", err, syscall.ENETDOWN)
			_, err = b.DialContext(t.Context(), "tcp", "a:9")
			fails(t, "dialling on the dead", err, syscall.ENETUNREACH)
			if d := took(func() { _, err = a.DialContext(t.Context(), "tcp", "b:9") }); d != 10*time.Second {
				t.Errorf("dialling the dead took %v", d)
			}

			fails(t, "dialling the dead", err, syscall.ETIMEDOUT)
			b.Restart()
			_, err = a.DialContext(t.Context(), "tcp", "b:9")
			fails(t, "dialling the restarted", err, syscall.ECONNREFUSED)
			write(t, ca, "who are you?")
			_, err = ca.Read(make([]byte, 1))
			fails(t, "reading from the restarted", err, syscall.ECONNRESET)
		})
	})

	t.Run("dial under way", func(t *testing.T) {
		bubble(t, memnet.Config{Link: memnet.Link{Latency: time.Second}}, func(t *testing.T, n *memnet.Net) {
			n.Host("b")
			time.AfterFunc(time.Second/2, func() { n.Host("a").Crash(memnet.Silent) })
			_, err := n.Host("a").DialContext(t.Context(), "tcp", "b:9")
			fails(t, "dialling while crashing", err, net.ErrClosed)
		})
	})
}

func TestPause(t *testing.T) {
	bubble(t, memnet.Config{}, func(t *testing.T, n *memnet.Net) {
		a, b := n.Host("a"), n.Host("b")
		ca, cb := connect(t, a, b)

		pa, err := a.ListenPacket(t.Context(), "udp", ":5")
		if err != nil {
			t.Fatal(err)
		}

		pb, err := b.ListenPacket(t.Context(), "udp", ":5")
		if err != nil {
			t.Fatal(err)
		}

		write(t, ca, "before ")
		b.Pause()
		write(t, ca, "while ")
		write(t, cb, "from the paused")

		for _, s := range []string{"1", "2"} {
			pa.WriteTo([]byte(s), pb.LocalAddr())
			pb.WriteTo([]byte(s), pa.LocalAddr())
		}

		deadline := time.Now().Add(time.Second)
		for what, c := range map[string]interface {
			SetReadDeadline(time.Time) error
			Read([]byte) (int, error)
		}{"a's stream": ca, "b's stream": cb, "a's socket": pa.(net.Conn), "b's socket": pb.(net.Conn)} {
			c.SetReadDeadline(deadline)
			_, err := c.Read(make([]byte, 1))
			fails(t, "reading "+what+" during the pause", err, os.ErrDeadlineExceeded)
			c.SetReadDeadline(time.Time{})
		}

		time.AfterFunc(time.Second, b.Resume)
		if d := took(func() { read(t, cb, "before while ") }); d != time.Second {
			t.Errorf("the pause took %v", d)
		}

		read(t, ca, "from the paused")
		for _, s := range []string{"1", "2"} {
			read(t, pa.(net.Conn), s)
			read(t, pb.(net.Conn), s)
		}
	})
}

func TestDialContinuesAfterAPause(t *testing.T) {
	const latency, pause = 10 * time.Millisecond, 100 * time.Millisecond

	// The pause begins before the SYN, while it is under way, and while the answer is.
	for _, begin := range []time.Duration{0, latency / 2, 3 * latency / 2} {
		bubble(t, memnet.Config{Link: memnet.Link{Latency: latency}}, func(t *testing.T, n *memnet.Net) {
			a := n.Host("a")
			time.AfterFunc(begin, a.Pause)
			time.AfterFunc(pause, a.Resume)
			time.Sleep(time.Millisecond)

			if d := took(func() { connect(t, a, n.Host("b")) }); d > pause+2*latency {
				t.Errorf("paused from %v to %v, the dial took %v", begin, pause, d)
			}
		})
	}
}
