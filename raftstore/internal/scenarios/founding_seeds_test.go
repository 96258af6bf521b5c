package scenarios

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Replicas that start in any order all become ready, in one cluster. After some have lost their disks there is no
// second cluster, unless its founders could reach no survivor and no survivor could reach them. To run 2,000 seeds:
//
//	CLUSTERPARTS_SCALE=20 go test -timeout 2h -run TestOneClusterIsFounded ./raftstore/internal/scenarios
func TestOneClusterIsFounded(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			link := drawFoundingLink(rng)
			atFoundingSite(t, seed, link, func(s *foundingSite) {
				s.Logf("links: %+v", link)
				r := &foundingRun{foundingSite: s, rng: rng}
				r.drawReplicas()
				r.found()
				r.loseDisks()
			})
		})
	}
}

// drawFoundingLink returns a link with a round trip of up to 400 ms.
func drawFoundingLink(rng *rand.Rand) memnet.Link {
	const ms = time.Millisecond

	longest := []time.Duration{ms / 5, 10 * ms, 75 * ms, 200 * ms}[rng.IntN(4)]
	jitter := time.Duration((0.05 + 0.45*rng.Float64()) * float64(longest))
	return memnet.Link{Latency: longest - jitter, Jitter: jitter, Loss: 0.01 * float64(rng.IntN(2))}
}

type foundingRun struct {
	*foundingSite
	rng     *rand.Rand
	names   []string
	cluster string
}

func (r *foundingRun) shuffle(names []string) []string {
	names = slices.Clone(names)
	r.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names
}

// sleepUpTo does not sleep at all in half of the cases.
func (r *foundingRun) sleepUpTo(longest time.Duration) {
	time.Sleep(time.Duration(r.rng.IntN(2)) * time.Duration(r.rng.Int64N(int64(longest))))
}

// drawReplicas makes settings that the guide allows.
func (r *foundingRun) drawReplicas() {
	size := []int{1, 1, 2, 3, 3, 3, 3, 5}[r.rng.IntN(8)]
	if r.rng.IntN(40) == 0 {
		size = 9
	}

	areNamed, founders := r.rng.IntN(2) == 0, size
	if !areNamed {
		founders += r.rng.IntN(size)
	}
	for i := range max(founders+r.rng.IntN(3), 2) {
		r.names = append(r.names, fmt.Sprint("n", i))
	}
	r.names, r.isSecure = r.shuffle(r.names), r.rng.IntN(3) == 0

	shape, seed := r.rng.IntN(5), r.names[r.rng.IntN(len(r.names))]
	for i, name := range r.names {
		var cfg raftstore.Config
		if areNamed {
			cfg.Founders = r.names[:size]
		} else if i < founders {
			cfg.BootstrapExpect = size
		}

		join := [][]string{r.names, r.names[:size], {seed}, r.names[:i], r.names[max(i-1, 0):i]}[shape]
		cfg.Join = r.addrs(join...)
		r.configs[name] = cfg
		r.Logf("%s: Founders %v, BootstrapExpect %d, Join %v", name, cfg.Founders, cfg.BootstrapExpect, join)
	}
}

func (r *foundingRun) found() {
	spread := time.Duration(1+r.rng.IntN(3000)) * time.Millisecond
	for _, name := range r.shuffle(r.names) {
		r.start(name)
		r.sleepUpTo(spread)
	}

	for range r.rng.IntN(4) {
		time.Sleep(time.Duration(r.rng.IntN(2000)) * time.Millisecond)

		some := r.shuffle(r.names)
		switch r.rng.IntN(3) {
		case 0:
			r.crash(memnet.Reset, some[0])
			r.sleepUpTo(3 * time.Second)
			if slices.Equal(r.configs[some[0]].Join, r.addrs(some[0])) { // an only seed trusts no cluster that calls
				r.leadToAllUnlessFounder(some[0])
			}
			r.start(some[0])
		case 1:
			r.net.Partition(some[:1+r.rng.IntN(len(some)-1)])
		case 2:
			r.net.Cut(some[0], some[1])
		}
	}

	r.sleepUpTo(5 * time.Second)
	r.net.Heal()
	r.cluster = r.awaitReady()
}

// loseDisks leaves at least one survivor.
func (r *foundingRun) loseDisks() {
	voters := r.awaitVoters()
	order, count := r.shuffle(r.names), 1+r.rng.IntN(len(r.names)-1)
	if r.rng.IntN(2) == 0 {
		order = r.names // the founders come first
	}
	lost, survivors := order[:count], order[count:]

	mode, down := memnet.Reset, time.Duration(0)
	if r.rng.IntN(2) == 0 {
		mode, down = memnet.Silent, time.Second // to boot
	}
	r.wipe(mode, lost...)
	time.Sleep(down)
	r.sleepUpTo(10 * time.Second)

	outage := []string{"none", "none", "restart", "partition", "late start"}[r.rng.IntN(5)]
	r.Logf("%v lose their disks; the voters were %v; outage of the others: %s", lost, voters, outage)
	switch outage {
	case "restart":
		r.crash(memnet.Reset, survivors...)
		r.start(survivors...)
	case "partition":
		r.net.Partition(survivors)
	case "late start":
		r.crash(mode, survivors...)
	}

	for _, name := range r.shuffle(lost) {
		r.leadToAllUnlessFounder(name)
		r.start(name)
		r.sleepUpTo(time.Second)
	}

	time.Sleep(8 * time.Second)
	r.net.Heal()
	if outage == "late start" {
		r.start(survivors...)
	}
	time.Sleep(6 * time.Second)

	if (outage == "partition" || outage == "late start") && r.hasUnawareFounders(survivors) {
		return
	}
	r.wantNoOtherCluster(r.cluster)

	left := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(lost, name) })
	if 2*len(left) > len(voters) {
		r.awaitReady()
	}
}

// leadToAllUnlessFounder gives a replica that can only join a way to the cluster.
func (r *foundingRun) leadToAllUnlessFounder(name string) {
	if cfg := r.configs[name]; cfg.BootstrapExpect == 0 && !slices.Contains(cfg.Founders, name) {
		cfg.Join = r.addrs(r.names...)
		r.configs[name] = cfg
	}
}

// awaitVoters waits until all replicas know all members, and the voters have settled.
func (r *foundingRun) awaitVoters() (voters []string) {
	want := max(1, min(len(r.names), 5)-(min(len(r.names), 5)+1)%2)
	for range 120 {
		views := map[string]bool{}
		for _, name := range r.names {
			peers := r.stores[name].Peers()
			views[fmt.Sprint(peers)] = true

			voters = nil
			for _, p := range peers {
				if !p.Learner {
					voters = append(voters, p.Name)
				}
			}
		}

		if len(views) == 1 && len(r.stores[r.names[0]].Peers()) == len(r.names) && len(voters) >= want {
			return voters
		}
		time.Sleep(time.Second)
	}

	r.Fatalf("the voters are %v; want %d", voters, want)
	return nil
}

// hasUnawareFounders reports whether there is a second cluster, with enough founders whose Join lists no survivor.
func (r *foundingRun) hasUnawareFounders(survivors []string) bool {
	unaware := 0
	for _, name := range r.listOutsiders(r.cluster) {
		cfg := r.configs[name]
		size := cfg.BootstrapExpect
		if slices.Contains(cfg.Founders, name) {
			size = len(cfg.Founders)
		}

		isInJoin := func(addr string) bool { return slices.Contains(cfg.Join, addr) }
		if size > 0 && !slices.ContainsFunc(r.addrs(survivors...), isInJoin) {
			unaware++
		}
		if size > 0 && unaware >= size {
			return true
		}
	}

	return false
}
