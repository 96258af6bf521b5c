package scenarios

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// scenario is a way to break a cluster.
type scenario struct {
	name            string
	do              func(w *world)
	nodes           int               // size of the initial, converged cluster; if 0, do starts the members
	link            memnet.Link       // link during the scenario; defaults to lan
	preset          membership.Preset // of all members
	encrypted       bool              // traffic is encrypted
	dirs            bool              // members save their peers on disk
	noFalseFailures bool              // no live member may be marked as failed
	long            bool              // runs only at scale 1 and above
	convergeWithin  time.Duration     // time limit for convergence afterwards; at least 20 s
}

// damped is the convergence limit for scenarios that trigger flap damping.
const damped = 6 * time.Minute

var scenarios = []scenario{
	{name: "cold start", do: (*world).coldStart},
	{name: "cold start in loss", do: (*world).coldStart, link: lossy(0.3)},
	{name: "split", nodes: 6, do: (*world).split},
	{name: "split without seeds", nodes: 8, do: func(w *world) { w.crash(w.nodes[0]); w.crash(w.nodes[1]); w.split() }},
	{name: "one-way cuts", nodes: 6, do: (*world).oneWay, convergeWithin: damped},
	{name: "bridge", nodes: 6, do: (*world).bridge, convergeWithin: damped},
	{name: "loss of 5 percent", nodes: 6, link: lossy(0.05), do: (*world).changeAttributes, noFalseFailures: true},
	{name: "loss of 30 percent", long: true, nodes: 6, link: lossy(0.3), do: (*world).changeAttributes, noFalseFailures: true},
	{name: "loss of 60 percent", nodes: 6, link: lossy(0.6), do: (*world).changeAttributes, convergeWithin: damped},
	{name: "duplication", nodes: 6, link: memnet.Link{Latency: lan.Latency, Duplicate: 0.6}, do: (*world).changeAttributes, noFalseFailures: true},
	{
		name:            "reordering",
		nodes:           6,
		link:            memnet.Link{Latency: 20 * time.Millisecond, Jitter: 50 * time.Millisecond, Reorder: 0.6},
		do:              (*world).changeAttributes,
		noFalseFailures: true,
	},
	{name: "latency of 1 s", long: true, nodes: 6, link: memnet.Link{Latency: time.Second}, do: (*world).changeAttributes, convergeWithin: damped},
	{name: "latency of 1 s, WAN", nodes: 6, link: memnet.Link{Latency: time.Second},
		do: (*world).changeAttributes, preset: membership.WAN, noFalseFailures: true, convergeWithin: time.Minute},
	{name: "flapping", long: true, nodes: 5, do: (*world).flap, convergeWithin: damped},
	{name: "pauses", nodes: 6, do: (*world).pause, convergeWithin: damped},
	{name: "new address", nodes: 5, do: (*world).moveAddresses},
	{name: "swapped addresses", nodes: 5, do: (*world).swapAddresses},
	{name: "rolling restart", nodes: 5, do: (*world).rollingRestart},
	{name: "half crash at once", nodes: 8, do: (*world).crashHalf},
	{name: "keys change in loss and churn", nodes: 5, encrypted: true, link: lossy(0.1), do: (*world).rotateKeys, convergeWithin: damped},
	{name: "another cluster knocks", nodes: 4, do: (*world).runOtherCluster, noFalseFailures: true},
	{name: "damaged directories", nodes: 5, dirs: true, do: (*world).damageDirs},
	{name: "close at any moment", nodes: 4, link: lossy(0.1), do: (*world).closeAnytime, convergeWithin: damped},
	{name: "clock jumps", nodes: 5, do: (*world).restartWithClockJumps, convergeWithin: 40 * time.Second},
	{name: "malformed and oversized packets", nodes: 3, do: (*world).sendMalformed, noFalseFailures: true},
	{name: "one after the other", long: true, nodes: 7, do: (*world).combineFaults, convergeWithin: damped},
}

func lossy(p float64) memnet.Link {
	return memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: p}
}

func TestScenarios(t *testing.T) {
	scale.Gate(t)

	n := 3
	if testing.Short() {
		n = 1
	}

	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			if s.long && scale.Factor() < 1 {
				t.Skip("long")
			}
			for seed := range scale.Seeds(t, n) {
				t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { s.play(t, seed) })
			}
		})
	}
}

// changeAttributes is the workload of scenarios that have only network faults.
func (w *world) changeAttributes() { w.wait(30*time.Second, 2*time.Minute) }

// coldStart starts members in random order within a few seconds. Their seeds are the first member and a nonexistent
// host.
func (w *world) coldStart() {
	for i := range 3 + w.rng.IntN(8) {
		w.add(fmt.Sprint("n", i))
	}

	for _, n := range w.randomNodes(len(w.nodes)) {
		w.open(n, func(cfg *membership.Config) {
			cfg.Seeds = []string{
				w.addr(w.nodes[0]),
				w.addr(w.randomNodes(1)[0]),
				w.net.Host("nobody").Addr().String() + port,
			}
		})
		time.Sleep(randomDuration(w.rng, time.Second))
	}
}

// hosts returns the host names of nodes.
func hosts(nodes []*node) (names []string) {
	for _, n := range nodes {
		names = append(names, n.host)
	}
	return names
}

func (w *world) split() {
	apart := hosts(w.randomNodes(1 + w.rng.IntN(len(w.nodes)-1)))
	w.note("%v are cut off", apart)
	w.net.Partition(apart)
	w.wait(time.Second, 2*time.Minute)
	w.net.Heal()
}

func (w *world) oneWay() {
	k := 1 + w.rng.IntN(len(w.nodes)-1)
	all := hosts(w.randomNodes(len(w.nodes)))
	w.note("%v do not hear %v, who hear them", all[k:], all[:k])

	for _, a := range all[:k] {
		for _, b := range all[k:] {
			w.net.Cut(a, b)
		}
	}

	w.wait(time.Second, 2*time.Minute)
	w.net.Heal()
}

// bridge partitions the cluster into two halves that share one member.
func (w *world) bridge() {
	all := hosts(w.randomNodes(len(w.nodes)))
	half := len(all) / 2
	w.note("%v and %v are apart", all[:half+1], all[half:])
	w.net.Partition(all[:half+1], all[half:])
	w.wait(10*time.Second, 2*time.Minute)
	w.net.Heal()
}

func (w *world) flap() {
	victim := w.randomNodes(1)[0]
	for range 10 {
		w.note("%s is cut off", victim.name)
		w.net.Partition([]string{victim.host})
		w.wait(time.Second, 12*time.Second)
		w.note("%s is back", victim.name)
		w.net.Heal()
		w.wait(time.Second, 12*time.Second)
	}
}

// pause makes hosts appear frozen to the others for a while. Their timers keep running.
func (w *world) pause() {
	for range 3 {
		victims := w.randomNodes(1 + w.rng.IntN(len(w.nodes)))
		w.note("%v are paused", hosts(victims))
		for _, n := range victims {
			w.net.Host(n.host).Pause()
		}

		w.wait(100*time.Millisecond, 30*time.Second)
		for _, n := range victims {
			w.net.Host(n.host).Resume()
		}

		w.wait(time.Second, 30*time.Second)
	}
}

// moveAddresses restarts members at other addresses.
func (w *world) moveAddresses() {
	for i, n := range w.randomNodes(2) {
		w.stopRandomly(n)
		w.wait(0, 20*time.Second)
		n.host = fmt.Sprint("new", i)
		w.open(n)
	}
}

// swapAddresses has two members restart, each at the other's address.
func (w *world) swapAddresses() {
	two := w.randomNodes(2)
	a, b := two[0], two[1]
	w.stopRandomly(a)
	w.wait(0, 5*time.Second)
	w.stopRandomly(b)
	a.host, b.host = b.host, a.host
	w.wait(0, 20*time.Second)
	w.open(a)
	w.wait(0, 5*time.Second)
	w.open(b)
}

func (w *world) rollingRestart() {
	for _, n := range w.randomNodes(len(w.nodes)) {
		w.stopRandomly(n)
		w.wait(0, 5*time.Second)
		w.open(n)
		w.wait(0, 5*time.Second)
	}
}

// crashHalf crashes half of the members and restarts some of them.
func (w *world) crashHalf() {
	down := w.randomNodes(len(w.nodes) / 2)
	for _, n := range down {
		w.crash(n)
	}
	w.wait(0, time.Minute)
	for _, n := range down[w.rng.IntN(len(down)+1):] {
		w.open(n)
	}
}

// combineFaults injects several of the faults above, with no time to recover in between.
func (w *world) combineFaults() {
	all := []func(*world){
		(*world).split,
		(*world).oneWay,
		(*world).bridge,
		(*world).pause,
		(*world).swapAddresses,
		(*world).rollingRestart,
		func(w *world) {
			w.crashHalf()
			for _, n := range w.nodes {
				if n.run == nil {
					w.open(n)
				}
			}
		},
	}

	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, f := range all[:3] {
		f(w)
	}
}
