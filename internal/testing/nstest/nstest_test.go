package nstest_test

import (
	"bufio"
	"context"
	"net"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// echo answers each connection to the address on the host with the address it came from.
func echo(t *testing.T, h *nstest.Host, address string) {
	t.Helper()
	l, err := h.Listen(context.Background(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Write([]byte(c.RemoteAddr().(*net.TCPAddr).IP.String() + "\n"))
			c.Close()
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
}

// ask connects and returns what echo said.
func ask(t *testing.T, h *nstest.Host, address string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()

	c, err := h.DialContext(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer c.Close()

	s, err := bufio.NewReader(c).ReadString('\n')
	return s, err
}

func TestTwoHosts(t *testing.T) {
	leak.Check(t)
	n := nstest.New(t)
	a, b, c := n.Host("a"), n.Host("b"), n.Host("c")
	n.Link(a, b, "10.0.0.1/24", "10.0.0.2/24", "fd00::1/64", "fd00::2/64")
	echo(t, b, "10.0.0.2:80")
	echo(t, b, "[fd00::2]:80")

	for address, want := range map[string]string{"10.0.0.2:80": "10.0.0.1\n", "[fd00::2]:80": "fd00::1\n"} {
		if got, err := ask(t, a, address); got != want || err != nil {
			t.Errorf("%s says %q, %v; want %q", address, got, err, want)
		}
		if got, err := ask(t, c, address); err == nil {
			t.Errorf("c has no cable, and %s said %q", address, got)
		}
	}
}

func TestRouterAndSwitch(t *testing.T) {
	leak.Check(t)
	n := nstest.New(t)
	r, sw, a, b, far := n.Router("r"), n.Switch("lan"), n.Host("a"), n.Host("b"), n.Host("far")
	n.Link(sw, r, "10.0.0.254/24", "fd00::fe/64")
	n.Link(a, sw, "10.0.0.1/24", "fd00::1/64")
	n.Link(b, sw, "10.0.0.2/24", "fd00::2/64")
	n.Link(r, far, "10.9.0.1/24", "10.9.0.2/24", "fd09::1/64", "fd09::2/64")

	for _, h := range []*nstest.Host{a, b} {
		h.Route("default", "10.0.0.254")
		h.Route("default", "fd00::fe")
	}

	far.Route("10.0.0.0/24", "10.9.0.1")
	far.Route("fd00::/64", "fd09::1")
	echo(t, b, ":80")
	echo(t, far, ":80")

	for address, want := range map[string]string{
		"10.0.0.2:80":  "10.0.0.1\n",
		"[fd00::2]:80": "fd00::1\n",
		"10.9.0.2:80":  "10.0.0.1\n",
		"[fd09::2]:80": "fd00::1\n",
	} {
		if got, err := ask(t, a, address); got != want || err != nil {
			t.Errorf("%s says %q, %v; want %q", address, got, err, want)
		}
	}
}
