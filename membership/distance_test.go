package membership_test

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// regions holds the round-trip times between regions in milliseconds. Within a region they are 1 to 3 ms.
var regions = [3][3]int{{0, 30, 80}, {30, 0, 65}, {80, 65, 0}}

// roundTripBetween is the round trip between the ith and the jth host, which are in the regions i%3 and j%3.
func roundTripBetween(i, j int) time.Duration {
	d := time.Duration(regions[i%3][j%3]) * time.Millisecond
	return d + time.Millisecond + time.Duration((i+j)%5)*500*time.Microsecond
}

// Members in three regions estimate distances despite 10 % packet loss, and a new member does so before it has probed
// everyone.
func TestNearest(t *testing.T) {
	scale.Gate(t)

	n := 30
	if testing.Short() || scale.Factor() < 1 {
		n = scale.ForRace(12, 6)
	}

	simulate(t, 1, lan, func(c *cluster) {
		for i := range n + 1 {
			for j := range n + 1 {
				c.net.SetLink(nodeName(i), nodeName(j), memnet.Link{
					Latency: roundTripBetween(i, j) / 2,
					Jitter:  100 * time.Microsecond,
					Loss:    0.1,
				})
			}
		}

		c.form(n, 3, 0, 10*time.Second)
		time.Sleep(time.Minute)
		c.checkDistances(n, c.nodes)
		late := c.open(nodeName(n), nodeName(n), c.seeds(3))
		time.Sleep(10 * time.Second)
		c.checkDistances(n, []*node{late})

		far := late.Nearest(-1)
		self := func(m membership.Member) bool { return m.Name == late.name }
		if len(far) != n || len(late.Nearest(0)) != 0 || slices.ContainsFunc(far, self) {
			t.Errorf("%d of %d others", len(far), n)
		}

		if d, ok := late.Distance(nodeName(4), nodeName(4)); ok {
			t.Errorf("a member is %v from itself", d)
		}

		gone := far[0].Name
		for _, x := range c.nodes {
			if x.name == gone {
				x.crash()
			}
		}

		c.within(15*time.Second, "crash", c.allSee(gone, membership.Failed))
		if far := late.Nearest(-1); len(far) != n-1 || far[0].Name == gone {
			t.Error("who failed is near")
		}
	})
}

// checkDistances checks the observers' nearest members, and their estimates between regions, among the first n members.
func (c *cluster) checkDistances(n int, observers []*node) {
	c.t.Helper()
	right, all, off := 0, 0, []float64{}
	for _, x := range observers {
		for _, o := range x.Nearest(n/3 - 1) {
			all++
			if roundTripBetween(nodeIndex(x.name), nodeIndex(o.Name)) < 4*time.Millisecond {
				right++
			}
		}

		for i := range n {
			for j := range i {
				if i%3 != j%3 {
					d, _ := x.Distance(nodeName(i), nodeName(j)) // an unknown distance is 0, an error of 100 %
					off = append(off, math.Abs(float64(d-roundTripBetween(i, j)))/float64(roundTripBetween(i, j)))
				}
			}
		}
	}

	slices.Sort(off)
	share, median, most := float64(right)/float64(all), off[len(off)/2], off[len(off)*9/10]
	c.t.Logf("%.1f %% of who seems near is; expected round trips are off by %.1f %% (median), %.1f %% (nine in ten)",
		100*share, 100*median, 100*most)
	if share < 0.9 || most > 0.2 {
		c.t.Error("too many are wrong")
	}
}

func nodeIndex(name string) int {
	i, _ := strconv.Atoi(strings.TrimLeft(name, "n"))
	return i
}

func TestRTT(t *testing.T) {
	simulate(t, 1, memnet.Link{Latency: 5 * time.Millisecond}, func(c *cluster) {
		c.form(3, 3, 0, 3*time.Second)
		time.Sleep(10 * time.Second)
		if d, ok := c.nodes[0].RTT(nodeName(1)); !ok || d < 10*time.Millisecond || d > 12*time.Millisecond {
			t.Errorf("%v, %v", d, ok)
		}
		if _, ok := c.nodes[0].RTT("nobody"); ok {
			t.Error("somebody")
		}
	})
}
