package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// lab is a client and two pods on the two sides of a node. The pods are those of testdata.
type lab struct {
	t            *testing.T
	client, node *nstest.Host
}

func newLab(t *testing.T) *lab {
	leak.Check(t)
	n := nstest.New(t)
	l := &lab{t, n.Host("client"), n.Router("node")}
	n.Link(l.node, l.client, "10.9.0.1/24", "10.9.0.2/24")
	l.client.Route("default", "10.9.0.1")

	for name, at := range map[string]struct{ gateway, addr, port string }{
		"web-0": {"10.244.1.1", "10.244.1.5", "8080"}, "web-1": {"10.244.2.1", "10.244.2.7", "8081"},
	} {
		pod := n.Host(name)
		n.Link(l.node, pod, at.gateway+"/24", at.addr+"/24")
		pod.Route("default", at.gateway)

		listener, err := pod.Listen(t.Context(), "tcp", at.addr+":"+at.port)
		if err != nil {
			t.Fatal(err)
		}

		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for {
				c, err := listener.Accept()
				if err != nil {
					return
				}
				io.WriteString(c, name)
				c.Close()
			}
		}()
		t.Cleanup(func() { listener.Close(); <-ended })
	}

	return l
}

// ask connects to the VIP and returns which pod answered.
func (l *lab) ask() (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 30*time.Second)
	defer cancel()

	c, err := l.client.DialContext(ctx, "tcp", "10.96.0.10:80")
	if err != nil {
		return "", err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(30 * time.Second))
	b, err := io.ReadAll(c)
	return string(b), err
}

// reachBothPods asks until both pods have answered, and returns how often it asked.
func (l *lab) reachBothPods() (n int) {
	l.t.Helper()
	seen := map[string]bool{}
	for ; len(seen) < 2; n++ {
		who, err := l.ask()
		if err != nil || n > 200 {
			l.t.Fatalf("connect %d, answers from %v: %v", n, seen, err)
		}
		seen[who] = true
	}

	return n
}

// table returns the named table from the node's kernel, or nil.
func (l *lab) table(name string) *nft.Plan {
	l.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: name})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()

	p, err := c.Read(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}

	return p
}

// Kept rules work after the process exits, and the next process adopts them.
func TestKernel(t *testing.T) {
	l := newLab(t)
	args := []string{"-netns", l.node.Path(), "-table", "shop-vips", "-counters", "1h", "testdata"}
	const says = "4 services, 2 addresses with port, 2 endpoints, in nftables mode"
	r := start(t, "", append([]string{"-keep"}, args...)...)
	r.expectLines(says)
	n := l.reachBothPods()
	r.end(0)
	if l.table("shop-vips") == nil {
		t.Fatal("not kept")
	}

	n += l.reachBothPods()

	r = start(t, "", args...)
	r.expectLines(says)
	rest, want := r.end(0), fmt.Sprint(n, " 10.96.0.10:80 TCP shop/web http 10.244.1.5:8080 10.244.2.7:8081")
	if rest[len(rest)-1] != want {
		t.Errorf("counted %q, want %q", rest, want)
	}
	if left := l.table("shop-vips"); left != nil {
		t.Errorf("left behind:\n%s", left)
	}
}

// A service that the proxy rejects is neither shown as served nor included in the plan.
func TestRefused(t *testing.T) {
	const manifests = "kind: Service\napiVersion: v1\nmetadata: {name: %s}\nspec: {clusterIP: %s, ports: [{port: 80}]}\n---\n"
	all := fmt.Sprintf(manifests+manifests, "bad", "127.0.0.9", "good", "10.96.0.9")

	status, out, errs := runVIP(t, all, "-plan", "-mode", "nftables")
	if l := normalizedLines(out); status != 0 || len(l) != 2 || !strings.HasPrefix(l[0],
		"default/bad 127.0.0.9:80 TCP not served: ") || !strings.Contains(l[1], "TCP reject: ") {
		t.Errorf("status %d, %s%s", status, out, errs)
	}

	l := newLab(t)
	r := start(t, all, "-netns", l.node.Path(), "-counters", "1h")
	r.expectLines("1 services, 1 addresses with port, 0 endpoints, in nftables mode")

	for _, line := range r.end(0) {
		if strings.Contains(line, "default/bad") &&
			!strings.HasSuffix(line, "not served: the service or this address is refused") {
			t.Error(line)
		}
	}
}

// On SIGTERM the process removes its rules and exits.
func TestSignal(t *testing.T) {
	l := newLab(t)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()

	cmd := exec.CommandContext(ctx, exe, "testdata")
	cmd.Env = append(os.Environ(), "CLUSTERPARTS_VIP=1")

	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	var errs strings.Builder
	cmd.Stderr = &errs
	if err := l.node.Do(cmd.Start); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })

	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || !strings.HasSuffix(line, "in nftables mode\n") {
		t.Fatalf("said %q, %v: %s", line, err, &errs)
	}

	l.reachBothPods()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}

	// Standard error reports what is not served and the kernel's short close_wait once each, and nothing else.
	if err := cmd.Wait(); err != nil || strings.Count(errs.String(), "\n") != 2 ||
		!strings.Contains(errs.String(), "not served") || !strings.Contains(errs.String(), "close_wait") {
		t.Errorf("after SIGTERM: %v: %s", err, &errs)
	}
	if left := l.table(nft.ProxyTable); left != nil {
		t.Errorf("left behind:\n%s", left)
	}
	if who, err := l.ask(); err == nil {
		t.Errorf("still answers: %s", who)
	}
}
