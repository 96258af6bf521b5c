package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const relayArg = "relay"

// relayAnswers is a pod's process. It answers with its ID and with what a service has answered, which it finds as any
// program does.
func relayAnswers(service string) (status int) {
	ctx, cancel := context.WithTimeout(context.Background(), siteLimit) // it must not outlive a test that has failed
	defer cancel()

	l, err := net.Listen("tcp", ":"+os.Getenv("PORT"))
	if err != nil {
		fmt.Println(err)
		return 1
	}

	context.AfterFunc(ctx, func() { l.Close() })
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		answer, err := fetchAnswer(ctx, &net.Dialer{}, service)
		fmt.Fprintln(c, os.Getpid(), answer, err)
		c.Close()
	}

	return 1
}

// A process in a namespace reaches a service by its short name, and after a restart of the node process it is the same
// process in the same namespace.
func TestProcess(t *testing.T) {
	scale.Gate(t)

	if _, err := os.Stat("/etc/resolv.conf"); err != nil {
		t.Skip("there is no file to mount the pod's resolv.conf on:", err)
	}

	s := newSite(t, ipv4)
	var resumed atomic.Bool
	s.configure = func(c *cluster.Config) {
		if c.Name == "n2" {
			c.Run = func(ctx context.Context, r cluster.Running) error {
				resumed.Store(r.Resumed)
				return cluster.Processes{}.Run(ctx, r)
			}
		}
	}

	s.startNodes("n1", "n2")
	web := s.startPod("web", "n1", "web")
	s.putService("web")
	self, err := os.Executable()
	s.must(err)
	n1, relay := s.nodes["n1"], podOn("n2", "relay")
	relay.Command = []string{self, relayArg, "web:8000"}
	s.stored(n1.Pods.Put(s.ctx, "default/relay", relay))

	addr := s.awaitReady("relay").Status.Addrs[0]
	ask := func() string {
		ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
		defer cancel()
		answer, err := fetchAnswer(ctx, web.sockets, netip.AddrPortFrom(addr, 8080))
		if err != nil {
			t.Error(err)
		}
		return answer
	}

	first, pid := ask(), 0
	fmt.Sscan(first, &pid)
	if first != fmt.Sprintln(pid, "web", addr, nil) {
		t.Errorf("the process answers %q", first)
	}

	s.must(s.nodes["n2"].Close())
	s.startNodes("n2")
	s.eventually("the node has taken the pod up again", func() error {
		if !resumed.Load() {
			return errors.New("it has not called Run")
		}
		return nil
	})

	if again := ask(); again != first || s.awaitReady("relay").Status.Restarts > 0 {
		t.Errorf("after the restart the process answers %q, before %q", again, first)
	}

	s.stored(n1.Pods.Delete(s.ctx, "default/relay"))
	s.eventually("the adopted process is stopped", func() error {
		if _, err := n1.Pods.Get(s.ctx, "default/relay"); !errors.Is(err, raftstore.ErrNotFound) {
			return errors.New("its row is there")
		}
		if _, err := os.Stat(fmt.Sprint("/proc/", pid, "/ns/net")); err == nil {
			return errors.New("it runs")
		}
		return nil
	})
}
