package scenarios

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// startLoad connects to an address from a node every 2 ms. stop returns how many connections there were, and the
// failures.
func (s *simulation) startLoad(from *cluster.Node, address string) (stop func() (int, []error)) {
	ctx, cancel := context.WithCancel(s.ctx)
	var wg sync.WaitGroup
	var mu sync.Mutex

	var failures []error
	total := 0
	wg.Go(func() {
		for ; retry.Sleep(ctx, 2*time.Millisecond); total++ {
			wg.Go(func() {
				if _, err := fetchName(s.ctx, from.Dialer, address); err != nil {
					mu.Lock()
					defer mu.Unlock()
					failures = append(failures, err)
				}
			})
		}
	})

	return func() (int, []error) { cancel(); wg.Wait(); return total, failures }
}

// The client's node hears of each change late, so a pod that stopped as soon as its own node knew would still be
// dialled. The Dialer would hide that by trying another endpoint, so retries count as failures.
func TestRollingUpdateLosesNoRequest(t *testing.T) {
	scale.Gate(t)

	cfg := cluster.LocalConfig{Nodes: 4, Configure: func(c *cluster.Config) {
		if c.Name == "n4" {
			c.Run = nil
		}
	}}

	simulate(t, cfg, func(s *simulation) {
		n, client := s.Node("n1"), s.Node("n4")
		s.rollOut(n, "default/web", webSet(3, "0"))
		check(t, n.WaitRevision(s.ctx, must(n.Services.Put(s.ctx, "default/web", webService()))(t)))
		s.SetLatency("n4", 200*time.Millisecond)
		stop := s.startLoad(client, "web.default:http")

		for version := range 3 {
			s.rollOut(n, "default/web", webSet(3, fmt.Sprint(version+1)))
			must(n.Services.Put(s.ctx, "default/web", webService()))(t) // rule 1: it keeps its address
		}

		s.within(time.Minute, "the old pods are gone", func() bool { return s.countPods(n) == 3 })
		total, failures := stop()
		if retried := client.Dialer.Stats().Retried; total < 500 || len(failures) > 0 || retried > 0 {
			t.Errorf("of %d connections %d were retried, and these failed: %v", total, retried, failures)
		}
	})
}
