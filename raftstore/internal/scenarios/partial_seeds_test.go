package scenarios

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// recovery is the time for noticing a fault, a handover that fails, and some split elections.
const recovery = 60 * heartbeat

// Each step lets some servers fail in part. Then it stops as many servers as the quorum allows.
func TestFailureToleranceHolds(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rand.Seed(int64(seed)) //nolint:staticcheck // Raft draws its timeouts from there
			synctest.Test(t, func(t *testing.T) { runPartialFaults(t, int64(seed)) })
		})
	}
}

func runPartialFaults(t *testing.T, seed int64) {
	rng := rand.New(rand.NewSource(seed))
	draw := func() partialFault { return partialFaults[rng.Intn(len(partialFaults))] }

	// The last step tries the tolerance that returns after a repair.
	steps := [][]partialFault{{draw()}, {draw(), draw()}, nil}
	hasTLS := slices.ContainsFunc(slices.Concat(steps...), partialFault.needsTLS)
	f := newFleetProbing(t, eachRound, []int{3, 3, 5}[rng.Intn(3)], seed, hasTLS)

	for _, faults := range steps {
		f.repair()
		healthy := f.injectAtRandom(rng, faults)
		injectedAt := time.Now()
		time.Sleep(time.Duration(rng.Int63n(int64(4 * heartbeat))))

		if len(faults) == 1 && rng.Intn(4) > 0 { // else the cluster is idle
			if err := f.write(healthy, len(healthy), recovery); err != nil {
				t.Fatalf("one server has stopped others: %v", err)
			}
		}

		tolerance := 0
		if len(faults) > 0 && rng.Intn(4) > 0 {
			tolerance = f.checkQuorum(f.shuffleNames(rng)[0]).FailureTolerance()
		} else {
			if len(faults) > 0 {
				time.Sleep(proofAge - time.Since(injectedAt))
			}
			for _, s := range f.Stores() {
				tolerance = max(tolerance, s.Stats().FailureTolerance)
			}
		}

		if tolerance > 0 {
			f.stopAndWrite(rng, tolerance)
		}
	}
}

// shuffleNames puts the leader first more often than the others.
func (f *fleet) shuffleNames(rng *rand.Rand) []string {
	names := f.Names()
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })

	leader := slices.IndexFunc(names, func(name string) bool { return f.Node(name).Stats().Leading })
	if rng.Intn(3) == 0 && leader >= 0 {
		names[0], names[leader] = names[leader], names[0]
	}
	return names
}

func (f *fleet) injectAtRandom(rng *rand.Rand, faults []partialFault) (healthy []string) {
	var victims []string
	for _, fault := range faults {
		names := f.shuffleNames(rng)
		f.t.Logf("%s on %s (peer %s), led by %s", fault.name, names[0], names[1], f.Node(names[0]).Stats().Leader)
		fault.inject(f, names[0], names[1])
		victims = append(victims, names[0])
	}
	return f.namesExcept(victims...)
}

func (f *fleet) stopAndWrite(rng *rand.Rand, count int) {
	stopped := f.shuffleNames(rng)[:count]
	f.t.Logf("stopping %v of %d", stopped, len(f.machines))
	if rng.Intn(2) == 0 {
		f.Partition(stopped) // so no connection is reset, as in a loss of power
	}

	for _, name := range stopped {
		f.machines[name].releaseDisk()
		f.Crash(name)
	}

	if err := f.write(f.namesExcept(stopped...), len(f.machines)/2+1, recovery); err != nil {
		f.t.Fatalf("the failure tolerance was %d: %v", count, err)
	}
}
