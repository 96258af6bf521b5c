package glue_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Each seed is a network and two operations with their faults, under reads, writes and an election. Odd seeds use
// gossip. What must hold follows from the guides, and never from the voters that the store happens to have:
// operations_promises_test.go has the oracles for elections, stops and founding. To run 2,000 seeds:
//
//	CLUSTERPARTS_SCALE=40 go test -timeout 2h -run TestOperationsKeepTheQuorum ./cluster/glue
func TestOperationsKeepTheQuorum(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 50) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()

			o := &operator{clients: clients{t: t}}
			withFleet(t, seed, func(f *fleet) {
				o.fleet = f
				f.hasGossip, f.program = seed%2 == 1, o.clients.run
				o.run()
			})
			o.clients.checkHistory()
		})
	}
}

type operator struct {
	*fleet
	clients clients

	asleep       []*replica // down, and to be started only on advice
	hasLostDisks bool       // perhaps of a quorum, so that a recovery may be advised
	wiped        []*replica // during this outage, so a voter with such a name is the lost one

	isSlow     bool                      // links or disks are
	outageEnd  atomic.Pointer[time.Time] // the end of the last outage
	clusters   []string                  // the IDs that any replica has shown
	recoveries int
}

func (o *operator) run() {
	o.config.Voters = []int{3, 5, 5}[o.rng.Intn(3)]
	o.config.DeadAfter = []time.Duration{0, deadAfter, deadAfter, deadAfter}[o.rng.Intn(4)]
	o.discoverAfter = o.upTo(100)
	o.drawNetwork()
	o.startAsFounders(o.provision(3)...)

	operations := map[string]func(){
		"blue-green": o.replaceAll, "rolling": o.replaceInTurn, "scale": o.rescale, "restart": o.restartSome,
		"new disk": o.replaceDisk, "sleep": o.sleepThroughChanges, "missed growth": o.sleepThroughGrowth,
		"slow": o.slowDown, "crash": o.crashDuringHandover, "partition": o.isolateLeader, "outage": o.loseSome,
		"lost machine": o.loseMachine, "lost founders": o.loseFounders, "full stop": o.stopAll,
		"reboot": o.rebootAndLoseAnother, "cut blue-green": o.replaceAllInOutage, "cut rolling": o.replaceOneInOutage,
		"cut scale-down": o.scaleDownInOutage, "common restart": o.restartTogether, "one down": o.restartBesideOneDown,
		"lost founders that call nobody": o.loseFoundersThatCallNobody,
	}
	names := slices.Sorted(maps.Keys(operations))

	// Later draws depend on how often the operator has to retry, and so on the order of goroutines.
	plan := []string{names[o.rng.Intn(len(names))], names[o.rng.Intn(len(names))]}
	for _, name := range plan {
		o.grow(max(0, 3-len(o.running())))
		o.t.Logf("operation: %s, with %v", name, o.running())

		operations[name]()
		o.expectWrites()
	}
}

// drawNetwork puts half of the fleets on a LAN, and the others up to the guide's round trip of 400 ms apart.
func (o *operator) drawNetwork() {
	link := lan
	o.isSlow = o.rng.Intn(2) == 0
	if o.isSlow {
		link = o.drawLink(min(o.upTo(250), 200*time.Millisecond))
	}

	o.t.Logf("the links are %+v", link)
	o.network.SetLinks(link)
}

// drawLink returns a link that takes up to the given time, unless it loses a packet.
func (o *operator) drawLink(longest time.Duration) memnet.Link {
	jitter := longest / 5 >> o.rng.Intn(10)
	return memnet.Link{Latency: longest - jitter, Jitter: jitter, Loss: []float64{0, 0.001, 0.01, 0.01}[o.rng.Intn(4)]}
}

func (o *operator) upTo(ms int) time.Duration {
	return time.Duration(o.rng.Intn(ms+1)) * time.Millisecond
}

func (o *operator) oneOf(hows ...stopFunc) stopFunc { return hows[o.rng.Intn(len(hows))] }
func (o *operator) anyStop() stopFunc               { return o.oneOf(o.gracefully, o.gracefully, forGood, byLeaving) }

// pick returns some running replicas in a random order.
func (o *operator) pick(n int) []*replica {
	all := o.running()
	o.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:n]
}

func (o *operator) leader() (leader *replica) {
	o.eventually("finding the leader", func(context.Context) error {
		for _, leader = range o.running() {
			if leader.store.Stats().Leading {
				return nil
			}
		}
		return errors.New("no replica leads")
	})
	return leader
}

func (o *operator) grow(n int) {
	o.start(o.provision(n)...)
	o.awaitReady()
}

func (o *operator) expectWrites() {
	o.t.Helper()
	o.awaitQuorum()

	all := o.running()
	for _, r := range all {
		o.check("writing on "+r.name, o.clients.write(within(o.t, time.Minute), r.store))
	}

	o.expectOneCluster()
	for _, r := range all {
		if r.store.Stats().Cluster != all[0].store.Stats().Cluster {
			o.t.Fatalf("%v and %v are in different clusters", r, all[0])
		}
	}
}

func (o *operator) replaceAll() {
	old := o.running()
	o.grow(3 + o.rng.Intn(3))
	o.stop(o.anyStop(), old...)
}

func (o *operator) replaceInTurn() {
	for _, r := range o.pick(3) {
		o.grow(1)
		o.stop(o.anyStop(), r)
	}
}

func (o *operator) replaceAllInOutage() {
	old := o.running()
	o.grow(3 + o.rng.Intn(2))
	o.stopInOutage(old...)
}

// replaceOneInOutage may also cut the network while the new replica joins.
func (o *operator) replaceOneInOutage() {
	old := o.pick(1)
	o.start(o.provision(1)...)
	if o.rng.Intn(2) == 0 {
		<-o.cutOff(o.upTo(50), o.upTo(30_000))
	}

	o.awaitReady()
	o.stopInOutage(old...)
}

func (o *operator) scaleDownInOutage() {
	o.grow(max(0, 4+o.rng.Intn(3)-len(o.running())))
	o.stopInOutage(o.pick(len(o.running()) - 3)...)
}

// stopInOutage leaves three ready replicas, so the quorum must survive, and each stop must succeed. The outage begins
// at any stage of the handover, or before it: then the old replicas drain for a while, and others may restart.
func (o *operator) stopInOutage(old ...*replica) {
	var healed <-chan struct{}
	if o.rng.Intn(3) == 0 {
		healed = o.cutOff(o.upTo(2000)>>o.rng.Intn(8), o.upTo(30_000))
	} else {
		o.followQuorumAdvice() // then one disk may be lost

		drain := o.upTo(40_000) >> (2 * o.rng.Intn(3))
		healed = o.cutOff(0, drain+o.upTo(30_000))
		time.Sleep(drain / 2)
		o.disturb()
		time.Sleep(drain / 2)
	}

	o.expectOneCluster()
	o.stop(o.gracefully, old...)
	o.wiped = nil
	<-healed

	o.expectWrites()
	o.expectThreeVoters()
	o.followQuorumAdvice()
}

// disturb restarts some replicas, gives one an empty disk, or does nothing.
func (o *operator) disturb() {
	switch o.rng.Intn(3) {
	case 0:
		some := o.pick(1 + o.rng.Intn(len(o.running())))
		o.t.Logf("restarting %v", some)
		o.crash(some...)
		o.start(some...)
	case 1:
		o.wiped = o.pick(1)
		o.t.Logf("wiping %v", o.wiped)
		o.loseDisks(o.wiped...)
		o.found(o.wiped, o.running())
	}
}

// found starts replicas as if they were the first ones, in either of the two ways, with others in their Join.
func (o *operator) found(founders, others []*replica) {
	if o.rng.Intn(2) == 0 {
		o.config.Founders = namesOf(founders)
	} else {
		o.config.BootstrapExpect = len(founders)
	}
	o.t.Logf("%v may found a cluster, with BootstrapExpect %d, and call %v", founders, o.config.BootstrapExpect, others)

	for _, r := range founders {
		o.check("starting "+r.name, o.open(r, slices.Concat(founders, others)))
	}
	o.config.Founders, o.config.BootstrapExpect = nil, 0
}

// restartTogether may start the replicas a moment apart, so that the first rounds of the election fail.
func (o *operator) restartTogether() {
	all := o.pick(len(o.running()))
	o.crash(all...)

	spread := o.rng.Intn(2) * 1000
	for _, r := range all {
		o.check("starting "+r.name, o.open(r, all))
		time.Sleep(o.upTo(spread))
	}
}

func (o *operator) restartBesideOneDown() {
	o.followQuorumAdvice()
	picked := o.pick(2)
	o.crash(picked[0])
	o.expectWrites()

	o.crash(picked[1])
	time.Sleep(o.upTo(3000))
	o.start(picked[1])
	o.expectWrites()
	o.start(picked[0])
}

// cutOff separates any subset of the replicas from the rest, and in half of the cases also from each other.
func (o *operator) cutOff(delay, length time.Duration) (healed <-chan struct{}) {
	names := namesOf(o.pick(1 + o.rng.Intn(len(o.running()))))
	groups := [][]string{names}
	if o.rng.Intn(2) == 0 {
		groups = slices.Collect(slices.Chunk(names, 1))
	}
	o.t.Logf("%s: cutting off %v in %v, for %v", time.Now().Format("04:05.000"), groups, delay, length)

	o.outageEnd.Store(new(time.Now().Add(delay + length)))

	done := make(chan struct{})
	time.AfterFunc(delay, func() {
		o.network.Partition(groups...)
		time.Sleep(length)
		o.network.Heal()
		close(done)
	})
	return done
}

// linger leaves stopped replicas away for a moment, or for about DeadAfter. No timer may take three voters to two.
func (o *operator) linger() {
	pause := o.upTo(3000)
	if o.rng.Intn(4) > 0 {
		pause = deadAfter - 2*time.Second + o.upTo(15_000)
	}

	o.t.Logf("pausing for %v", pause)
	time.Sleep(pause)
	o.expectThreeVoters()
}

// rebootAndLoseAnother ends with only one replica down, which a cluster survives however the two have stopped.
func (o *operator) rebootAndLoseAnother() {
	takeDown := func(r *replica) {
		if o.rng.Intn(3) == 0 {
			o.crash(r)
		} else {
			o.stop(o.gracefully, r)
		}
	}

	picked := o.pick(2)
	takeDown(picked[0])
	o.linger()
	takeDown(picked[1])

	o.start(picked[0])
	o.expectWrites()
	o.start(picked[1])
}

func (o *operator) rescale() {
	want, have := 1+o.rng.Intn(9), len(o.running())
	switch {
	case want >= have:
		o.grow(want - have)
	case want >= 3:
		o.stop(o.anyStop(), o.pick(have-want)...)
	default:
		o.stop(o.oneOf(forGood, byLeaving), o.pick(have-want)...)
	}

	if want == 1 {
		o.grow(1)
		o.stop(o.gracefully, o.pick(1)...)
	}
}

func (o *operator) restartSome() {
	some := o.pick(max(1, len(o.running())-3))
	o.stop(o.gracefully, some...)
	o.expectWrites()
	o.start(some...)
}

// stopAll may stop some replicas long before the others. It starts the cluster again with one replica missing.
func (o *operator) stopAll() {
	all := o.pick(len(o.running()))
	early := o.rng.Intn(3)
	if early > 0 {
		o.stop(o.gracefully, all[:early]...)
		o.linger()
	}
	if o.isHealthy(all[early], time.Now()) {
		o.stop(o.gracefully, all[early:]...)
	} else {
		o.tryStop(o.gracefully, all[early:]...) // beside a dead member, these may fail at their deadline
	}

	o.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	o.start(all[1:]...)
	o.expectWrites()
	o.start(all[0])
}

func (o *operator) replaceDisk() {
	r := o.pick(1)[0]
	o.loseDisks(r)
	o.start(r)
}

func (o *operator) loseMachine() {
	o.loseDisks(o.pick(1)...)

	if others := o.running(); o.rng.Intn(2) == 0 { // gossip then no longer knows the machine
		o.crash(others...)
		o.start(others...)
	}
	o.followQuorumAdvice()
}

// sleepThroughChanges needs the sleeper in the election that follows.
func (o *operator) sleepThroughChanges() {
	o.grow(3)
	picked := o.pick(3)
	o.crash(picked[0])
	o.stop(o.gracefully, picked[1:]...)

	leader := o.leader()
	o.crash(leader)
	o.start(picked[0])
	o.expectWrites()
	o.start(leader)
}

// sleepThroughGrowth leaves a sleeper with voters that it has never heard of.
func (o *operator) sleepThroughGrowth() {
	old := o.pick(3)
	o.crash(old[0])
	o.start(o.provision(2)...)
	time.Sleep(12 * time.Second)
	o.expectWrites()

	// Five replicas have all the voters that the setting allows.
	o.eventually("promoting", func(context.Context) error {
		if voters := o.leader().store.Stats().Voters; voters != o.config.Voters {
			return fmt.Errorf("there are %d voters", voters)
		}
		return nil
	})

	minority := old[1 : 1+o.config.Voters/2]
	o.crash(minority...)
	o.start(old[0])
	o.expectWrites()
	o.start(minority...)
}

func (o *operator) crashDuringHandover() {
	o.grow(1)
	picked, seeds := o.pick(2), o.running()
	victim, delay := picked[1], o.upTo(300)

	o.outageEnd.Store(new(time.Now().Add(delay + 2*time.Second)))

	var outage sync.WaitGroup
	defer outage.Wait()
	outage.Go(func() {
		time.Sleep(delay)
		o.network.Partition([]string{victim.name})
		time.Sleep(2 * time.Second)
		o.crash(victim)
		o.network.Heal()
		check(o.open(victim, seeds))
	})

	o.stop(o.gracefully, picked[0])
}

// isolateLeader adds a replica meanwhile. The partition may outlast leases and gossip's suspicion.
func (o *operator) isolateLeader() {
	o.network.Partition([]string{o.leader().name})
	o.start(o.provision(1)...)
	time.Sleep(o.upTo(8000))
	o.network.Heal()
	o.outageEnd.Store(new(time.Now()))
}

// slowDown lasts for the rest of the run, and stays within the limits that the guide gives.
func (o *operator) slowDown() {
	slow, isDisk := o.pick(1+2*o.rng.Intn(2)), o.rng.Intn(2) == 0
	latency := min(o.upTo(300), 200*time.Millisecond)
	o.t.Logf("%v are slow by %v; on disk: %t", slow, 2*latency, isDisk)

	o.isSlow = true
	for _, r := range slow {
		if isDisk {
			r.syncTime.Store(int64(2 * latency))
			continue
		}

		for _, other := range o.running() {
			o.network.SetLink(r.name, other.name, o.drawLink(latency))
			o.network.SetLink(other.name, r.name, o.drawLink(latency))
		}
	}

	// Without advice, the cluster promises to survive a failure.
	o.followQuorumAdvice()
	leader := o.leader()
	o.crash(leader)
	o.expectWrites()
	o.start(leader)
}

// loseSome takes all replicas down but two, one of which has missed writes. Their disks may be lost.
func (o *operator) loseSome() {
	o.grow(max(0, 5-len(o.running())))
	all := o.pick(len(o.running()))
	stale, current, others := all[0], all[1], all[2:]
	o.crash(stale)

	o.surviveOn(current, func() {
		if o.rng.Intn(3) == 0 {
			o.crash(others...)
			o.asleep = others
		} else {
			o.loseDisks(others...)
			o.hasLostDisks = true
		}
		o.start(stale)
	})
}

// loseFounders starts founders with empty disks, while the replicas that have the data respond late.
func (o *operator) loseFounders() {
	picked := o.pick(2 + o.rng.Intn(min(3, len(o.running())-1)))
	founders := picked[1:]

	o.surviveOn(picked[0], func() {
		o.loseDisks(founders...)
		o.hasLostDisks = true

		o.network.Partition(namesOf(founders))
		o.found(founders, o.running())
		time.Sleep(o.upTo(30_000))
		o.network.Heal()
	})
}

// loseFoundersThatCallNobody starts founders with empty disks that know only each other. The survivors must tell them.
func (o *operator) loseFoundersThatCallNobody() {
	picked := o.pick(2 + o.rng.Intn(min(3, len(o.running())-1)))
	founders := picked[1:]

	o.surviveOn(picked[0], func() {
		o.loseDisks(founders...)
		o.hasLostDisks = true

		time.Sleep(o.upTo(20_000) >> (4 * o.rng.Intn(3)))
		o.found(founders, nil)
	})
}

// surviveOn lets a disaster strike while the survivor has all acknowledged writes, so that none may be lost.
func (o *operator) surviveOn(survivor *replica, disaster func()) {
	resume := o.clients.pause()
	defer resume()

	o.check("writing on "+survivor.name, o.clients.write(within(o.t, time.Minute), survivor.store))
	disaster()
	o.awaitQuorum()
	o.hasLostDisks = false

	for _, r := range o.running() {
		o.check("reading on "+r.name, o.clients.read(within(o.t, time.Minute), r.store))
	}
	o.followQuorumAdvice()
	o.asleep = nil
}
