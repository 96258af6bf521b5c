package glue_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/scale"
)

// Each seed is two operations with their faults, under reads, writes and an election. Odd seeds use gossip. What
// must hold after an operation follows from the guides, and never from the voters that the store happens to have. To
// run 2,000 seeds:
//
//	CLUSTERPARTS_SCALE=40 go test -timeout 2h -run TestOperationsKeepTheQuorum ./cluster/glue
func TestOperationsKeepTheQuorum(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 50) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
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
}

func (o *operator) run() {
	o.config.Voters = []int{3, 5, 5}[o.rng.Intn(3)]
	o.config.DeadAfter = []time.Duration{0, deadAfter, deadAfter, deadAfter}[o.rng.Intn(4)]
	o.discoverAfter = o.upTo(100)
	o.startAsFounders(o.provision(3)...)

	operations := map[string]func(){
		"blue-green": o.replaceAll, "rolling": o.replaceInTurn, "scale": o.rescale, "restart": o.restartSome,
		"new disk": o.replaceDisk, "sleep": o.sleepThroughChanges, "missed growth": o.sleepThroughGrowth,
		"slow": o.slowDown, "crash": o.crashDuringHandover, "partition": o.isolateLeader, "outage": o.loseSome,
		"lost machine": o.loseMachine, "lost founders": o.loseFounders, "full stop": o.stopAll,
		"reboot": o.rebootAndLoseAnother, "cut blue-green": o.replaceAllInOutage, "cut rolling": o.replaceOneInOutage,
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

func (o *operator) upTo(ms int) time.Duration {
	return time.Duration(o.rng.Intn(ms+1)) * time.Millisecond
}

func (o *operator) oneOf(hows ...stopFunc) stopFunc { return hows[o.rng.Intn(len(hows))] }
func (o *operator) anyStop() stopFunc               { return o.oneOf(gracefully, gracefully, forGood, byLeaving) }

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

// stopInOutage leaves three ready replicas, so the quorum must survive. The outage begins before the stops, while the
// new replicas still count as recently heard, or at any stage of the handover.
func (o *operator) stopInOutage(old ...*replica) {
	var headStart, delay time.Duration
	if o.rng.Intn(2) == 0 {
		headStart = o.upTo(12_000) >> o.rng.Intn(8)
	} else {
		delay = o.upTo(2000) >> o.rng.Intn(8)
	}

	healed := o.cutOff(delay, o.upTo(30_000))
	time.Sleep(headStart)
	errs := o.tryStop(gracefully, old...)
	<-healed

	// A replica that is cut off need not wait if the others can do without it. It then keeps its vote.
	o.t.Logf("stopping %v: %v", old, errs)
	o.expectWrites()
	o.expectThreeVoters()
	o.followQuorumAdvice()
}

// cutOff separates any subset of the replicas from the rest, and in half of the cases also from each other.
func (o *operator) cutOff(delay, length time.Duration) (healed <-chan struct{}) {
	names := namesOf(o.pick(1 + o.rng.Intn(len(o.running()))))
	groups := [][]string{names}
	if o.rng.Intn(2) == 0 {
		groups = slices.Collect(slices.Chunk(names, 1))
	}
	o.t.Logf("%s: cutting off %v in %v, for %v", time.Now().Format("04:05.000"), groups, delay, length)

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
			o.stop(gracefully, r)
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
		o.stop(gracefully, o.pick(1)...)
	}
}

func (o *operator) restartSome() {
	some := o.pick(max(1, len(o.running())-3))
	o.stop(gracefully, some...)
	o.expectWrites()
	o.start(some...)
}

// stopAll may stop some replicas long before the others. It starts the cluster again with one replica missing.
func (o *operator) stopAll() {
	all := o.pick(len(o.running()))
	early := o.rng.Intn(3)
	if early > 0 {
		o.stop(gracefully, all[:early]...)
		o.linger()
	}
	o.stop(gracefully, all[early:]...)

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
	o.stop(gracefully, picked[1:]...)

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

	o.stop(gracefully, picked[0])
}

// isolateLeader adds a replica meanwhile. The partition may outlast leases and gossip's suspicion.
func (o *operator) isolateLeader() {
	o.network.Partition([]string{o.leader().name})
	o.start(o.provision(1)...)
	time.Sleep(o.upTo(8000))
	o.network.Heal()
}

// slowDown lasts for the rest of the run, and stays within the limits that the guide gives.
func (o *operator) slowDown() {
	slow, isDisk := o.pick(1+2*o.rng.Intn(2)), o.rng.Intn(2) == 0
	latency := min(o.upTo(300), 200*time.Millisecond)
	o.t.Logf("%v are slow by %v; on disk: %t", slow, 2*latency, isDisk)

	for _, r := range slow {
		if isDisk {
			r.syncTime.Store(int64(2 * latency))
			continue
		}

		for _, other := range o.running() {
			o.network.SetLink(r.name, other.name, memnet.Link{Latency: latency, Loss: 0.01})
			o.network.SetLink(other.name, r.name, memnet.Link{Latency: latency, Loss: 0.01})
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
		o.startAsFounders(founders...)
		time.Sleep(3 * time.Second)
		o.network.Heal()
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
