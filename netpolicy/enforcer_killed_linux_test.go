package netpolicy

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// largeStates returns two snapshots whose difference exceeds one send. In both, only ok may reach web.
func largeStates(t *testing.T) (states [2]*Policies) {
	for n := range states {
		w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
		policies := []NetworkPolicy{onlyFrom(t, "web", "ok")}
		for i := range 2000 {
			w.Pods = append(w.Pods, clusterparts.Pod{
				Namespace: "n1",
				Name:      fmt.Sprint("x", i),
				Labels:    clusterparts.Labels{"app": fmt.Sprint("x", i%50)},
				Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, byte(9 + n), byte(i >> 8), byte(i)})},
			})
		}

		for i := range 50 {
			policies = append(policies, onlyFrom(t, fmt.Sprint("x", i), fmt.Sprint("x", (i+1+n)%50)))
		}

		states[n] = mustNew(t, w, policies...)
	}

	return states
}

// A process that is killed during updates leaves either the complete old policies or the complete new ones, and the
// next process adopts them. Traffic that both forbid never passes.
func TestKilled(t *testing.T) {
	scale.Gate(t)

	states := largeStates(t)
	if ns := os.Getenv("NETPOLICY_KILLED"); ns != "" {
		e := openEnforcer(t, Config{NetNS: ns, AllowUnlistedAddrs: true})
		conn, err := nft.Open(nft.Config{NetNS: ns, Table: nft.PolicyTable, MaxSend: 30000})
		if err != nil {
			t.Fatal(err)
		}

		e.owner.Conn, conn = conn, e.owner.Conn // which holds the table
		defer conn.Close()

		for i := 0; ; i++ {
			if err := e.Apply(t.Context(), states[i%2]); err != nil {
				t.Fatal(err)
			}
			if i == 2 { // two large updates have run in a row
				fmt.Println("ready")
			}
		}
	}

	leak.Check(t)
	s := newSite(t)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	for round := range scale.N(4) {
		child := exec.Command(os.Args[0], "-test.run=^TestKilled$")
		child.Env = append(os.Environ(),
			fmt.Sprintf("NETPOLICY_KILLED=/proc/%d/fd/%s", os.Getpid(), filepath.Base(s.router.Path())))
		child.Stderr = os.Stderr
		out, err := child.StdoutPipe()
		s.must(err)
		s.must(child.Start())

		line := make([]byte, 6)
		if _, err := io.ReadFull(out, line); err != nil || string(line) != "ready\n" {
			t.Errorf("the child says %q, %v", line, err)
		}

		if round == 0 {
			wg.Go(func() {
				for ctx.Err() == nil {
					if s.canConnect(tcpFlow(addrs4[18], addrs4[16], 80), false) {
						t.Error("what all policies forbid has passed")
						return
					}
				}
			})
		}

		time.Sleep(time.Duration(rand.IntN(int(100 * time.Millisecond))))
		_ = child.Process.Kill()
		if err := child.Wait(); err == nil {
			t.Error("the child ended by itself")
		}

		have := withoutLocalSets(s.readTable(nft.PolicyTable))
		old := nft.Diff(have, compileForKernel(states[0], Target{}))

		now := nft.Diff(have, compileForKernel(states[1], Target{}))
		if !old.Empty() && !now.Empty() {
			t.Fatalf("round %d: neither policies are in force whole:\n%.2000v", round, old)
		}
	}

	s.expectConnect(true, 1, 0, 80)
	e := openEnforcer(t, Config{NetNS: s.router.Path(), AllowUnlistedAddrs: true, OnClose: Remove})
	s.must(e.Apply(t.Context(), states[0]))
	if d, err := e.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("%v %v", d, err)
	}
}
