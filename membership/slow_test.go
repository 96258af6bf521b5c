package membership_test

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// With the default timings, each lost ping on such a link is a suspicion, since no indirect probe returns in time.
func TestSlowLinksFailNobody(t *testing.T) {
	scale.Gate(t)

	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		for _, size := range []int{2, sized(3, 5)} {
			simulate(t, seed, memnet.Link{Latency: 200 * time.Millisecond, Loss: 0.01}, func(c *cluster) {
				c.enableTLS()
				logs := make([]strings.Builder, size)
				for i := range size {
					c.open(nodeName(i), nodeName(i), c.seeds(1), logTo(&logs[i]))
				}

				c.within(time.Minute, "forming", c.converged)
				c.expectHealthFor(3 * time.Minute)

				for i, n := range c.nodes {
					n.close()
					if strings.Contains(logs[i].String(), "bad record MAC") {
						c.t.Errorf("%s has read a TLS stream with a gap", n.name)
					}
				}
			})
		}
	})
}

// expectHealthFor fails if a member is declared failed, or stays degraded for ten seconds.
func (c *cluster) expectHealthFor(d time.Duration) {
	degradedFor := map[string]time.Duration{}
	for range d / time.Second {
		time.Sleep(time.Second)
		for _, n := range c.nodes {
			degradedFor[n.name] += time.Second
			if !n.Stats().Degraded {
				degradedFor[n.name] = 0
			}
			if degradedFor[n.name] >= 10*time.Second {
				c.t.Fatalf("%s stays degraded", n.name)
			}
		}
	}

	for _, n := range c.nodes {
		for _, other := range c.nodes {
			if n.saw(other.name, membership.Failed) {
				c.t.Errorf("%s has declared %s failed: %s", n.name, other.name, n.around(other.name, membership.Failed))
			}
		}
	}
}
