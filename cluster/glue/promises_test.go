package glue_test

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// The times that the guides give for the tutorial's settings.
const (
	deadAfter    = time.Minute
	stopDeadline = 90 * time.Second
	noticeTime   = 3 * time.Second  // a replica knows by then that another is silent
	promptly     = 10 * time.Second // an election, and a handover or the insight that there is no quorum
)

// rollout performs a sequence, and holds the store to what docs/parts/raftstore.md and docs/kubernetes-deployment.md
// promise. What the store says about its voters can add to these expectations, but never takes one away:
//
//   - No acknowledged write is lost.
//   - Three voters remain, since nobody retires.
//   - The replicas serve once the network is whole, if promisesQuorum says so. They always do with one missing.
//   - A stop returns nil only if nothing is left to do, fails only at its deadline, and waits only for a reason.
//
// Only the test's goroutine uses a rollout. Others send it events.
type rollout struct {
	*fleet
	clients clients
	events  chan func()
	fates   map[*replica]*fate

	outage      outage
	disturbedAt time.Time // the last operation, or the end of the outage
	servesSince time.Time // as promised, and on a whole network
}

// fate is what has happened to a replica.
type fate struct {
	isOld    bool
	isMember bool      // it has been ready, and no promise says that it has given up its vote since
	openedAt time.Time // zero for the first replicas
	leftAt   time.Time // when it was killed or began to stop; zero while it runs

	hasStoppedBefore bool // its last run said that it stops
	mayBeHeardLate   bool // and the outage may hide the restart

	// These describe a graceful stop.
	hasBeenStopped bool
	isStopping     bool
	votersBefore   []*replica
	stoppedAt      time.Time
}

type outage struct{ until time.Time }

func (o outage) lastsBeyond(at time.Time) bool { return o.until.After(at) }

func (r *rollout) begin(f *fleet, from origin) {
	r.fleet, r.events, r.fates = f, make(chan func(), 64), map[*replica]*fate{}
	f.config.Voters, f.config.DeadAfter = from.voters, deadAfter

	founders := from.old - 1 + from.old%2
	f.startAsFounders(f.provision(founders)...)
	f.eventually("forming", f.checkReady)
	if others := from.old + from.new - founders; others > 0 {
		f.start(f.provision(others)...)
		time.Sleep(11 * time.Second) // the standbys have kept up for long enough to get a vote
		f.eventually("growing", f.checkReady)
	}

	for i, x := range f.replicas {
		r.fates[x] = &fate{isOld: i < from.old, isMember: true}
	}
	r.servesSince = time.Now()
	f.check("writing", r.clients.write(within(f.t, time.Minute), f.replicas[0].store))
}

func (r *rollout) those(match func(*replica, *fate) bool) []*replica {
	return slices.DeleteFunc(slices.Clone(r.replicas), func(x *replica) bool { return !match(x, r.fates[x]) })
}

func (r *rollout) staying() []*replica {
	return r.those(func(_ *replica, f *fate) bool { return f.leftAt.IsZero() })
}

func (r *rollout) stopping() []*replica {
	return r.those(func(_ *replica, f *fate) bool { return f.isStopping })
}

// down returns the replicas that are down, in the order in which they left.
func (r *rollout) down() []*replica {
	down := r.those(func(x *replica, _ *fate) bool { return x.isDown() })
	slices.SortStableFunc(down, func(a, b *replica) int { return r.fates[a].leftAt.Compare(r.fates[b].leftAt) })
	return down
}

// rolesOf returns the voters and the learners as a replica knows them.
func (f *fleet) rolesOf(x *replica) (voters, learners []*replica) {
	for _, p := range x.store.Peers() {
		if p.Learner {
			learners = append(learners, f.named(p.Name))
		} else {
			voters = append(voters, f.named(p.Name))
		}
	}
	return voters, learners
}

// expectThreeVoters holds as long as nobody retires or is forgotten. A new replica knows no voter.
func (f *fleet) expectThreeVoters() {
	f.t.Helper()
	for _, x := range f.running() {
		if voters, _ := f.rolesOf(x); len(voters) == 1 || len(voters) == 2 {
			f.t.Fatalf("three voters have shrunk to %v, says %v", voters, x)
		}
	}
}

// choose returns a replica that has a role now, or else any that stays. Among voters it prefers an old one.
func (r *rollout) choose(role string) []*replica {
	staying := r.staying()
	if role == "old" {
		return slices.DeleteFunc(staying, func(x *replica) bool { return !r.fates[x].isOld })
	}
	if role == "standby" {
		slices.Reverse(staying)
	}

	for _, x := range staying {
		voters, _ := r.rolesOf(x)
		leads, votes := x.store.Stats().Leading, slices.Contains(voters, x)
		if role == "leader" && leads || role == "follower" && votes && !leads || role == "standby" && !votes {
			return []*replica{x}
		}
	}
	return staying[:min(1, len(staying))]
}

func (r *rollout) perform(s step) {
	r.t.Logf("%s %v", time.Now().Format("04:05.000"), s)

	switch s.verb {
	case "stop":
		for _, x := range r.choose(s.target) {
			r.beginStop(x)
		}
	case "kill":
		for _, x := range r.choose(s.target) {
			r.fates[x].leftAt = time.Now()
			r.crash(x)
		}
	case "return":
		r.waitUntil(func() bool { return len(r.down()) > 0 || len(r.stopping()) == 0 })
		down := r.down()
		r.launch(down[:min(1, len(down))]...)
	case "add":
		added := r.provision(1)[0]
		r.fates[added] = &fate{}
		r.launch(added)
	case "cut":
		r.cut(s.target, s.length)
	}

	if now := time.Now(); now.After(r.disturbedAt) {
		r.disturbedAt = now
	}

	// A write races with each operation.
	for _, x := range r.choose("follower") {
		ctx, store := within(r.t, noticeTime), x.store
		x.tasks.Go(func() { r.clients.write(ctx, store) })
	}

	end := time.Now().Add(s.pause)
	r.waitUntil(func() bool { return !time.Now().Before(end) })
}

// launch starts replicas, which count as members once they are ready.
func (r *rollout) launch(replicas ...*replica) {
	r.program = func(ctx context.Context, m machine) {
		for m.store.CheckReady(ctx) != nil {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
		}

		r.events <- func() {
			f := r.fates[r.named(m.store.Stats().Name)]
			f.isMember = f.isMember || f.leftAt.IsZero()
		}
	}

	for _, x := range replicas {
		last := r.fates[x]
		r.fates[x] = &fate{isMember: last.isMember, openedAt: time.Now(), hasStoppedBefore: last.hasBeenStopped}
		r.fates[x].mayBeHeardLate = last.hasBeenStopped && r.outage.lastsBeyond(last.leftAt)
		r.check("starting "+x.name, r.open(x, r.replicas))
	}
}

// cut separates all replicas from each other, the leader from the rest, or the new ones from the rest. Without new
// replicas, it cuts off the standby.
func (r *rollout) cut(target string, length time.Duration) {
	var groups [][]*replica
	newcomers := r.those(func(_ *replica, f *fate) bool { return !f.isOld })
	switch {
	case target == "all":
		groups = slices.Collect(slices.Chunk(r.replicas, 1))
	case target == "leader":
		groups = append(groups, r.choose("leader"))
	case len(newcomers) > 0:
		groups = append(groups, newcomers)
	default:
		groups = append(groups, r.choose("standby"))
	}

	var names [][]string
	for _, group := range groups {
		names = append(names, namesOf(group))
	}

	r.outage.until = time.Now().Add(length)
	r.disturbedAt = r.outage.until
	r.network.Partition(names...)
	time.AfterFunc(length, r.network.Heal)
}

// waitUntil handles events, and watches the voters.
func (r *rollout) waitUntil(isDone func() bool) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		r.expectThreeVoters()
		r.releaseDead()
		if isDone() {
			return
		}

		for _, x := range r.stopping() {
			if time.Since(r.fates[x].leftAt) > stopDeadline+time.Second {
				r.t.Fatalf("the stop of %v outlasts its deadline", x)
			}
		}

		select {
		case event := <-r.events:
			event()
		case <-tick.C:
		}
	}
}

func (r *rollout) members() []*replica {
	return r.those(func(_ *replica, f *fate) bool { return f.isMember })
}

// missing returns the members that are down.
func (r *rollout) missing() []*replica {
	return r.those(func(x *replica, f *fate) bool { return f.isMember && x.isDown() })
}

// isWithinTolerance follows the guide's table of how many voters may fail. A graceful stop counts as a failure at most,
// so it is never less safe than a kill.
func (r *rollout) isWithinTolerance() bool {
	voters := min(len(r.members()), r.config.Voters)
	return len(r.missing()) <= (voters-1)/2
}

// release notes that a replica has no vote any more, unless it is one of the last three.
func (r *rollout) release(x *replica) {
	if len(r.members()) > 3 {
		r.fates[x].isMember = false
	}
}

// releaseDead applies DeadAfter, which needs a quorum, and perhaps an election first. A stop is judged by the members
// that it began with.
func (r *rollout) releaseDead() {
	if !r.isWithinTolerance() || r.outage.lastsBeyond(time.Now()) || len(r.stopping()) > 0 {
		r.servesSince = time.Now()
	}

	for _, x := range r.missing() {
		if min(time.Since(r.fates[x].leftAt), time.Since(r.servesSince)) > deadAfter+promptly {
			r.release(x)
		}
	}
}

// promisesQuorum returns the promise by which the running replicas serve on a whole network, or "".
func (r *rollout) promisesQuorum() string {
	missing := r.missing()
	wasKilled := func(x *replica) bool { return !r.fates[x].hasBeenStopped }
	lacksQuorum := func(x *replica) bool { return !r.hasRunningQuorum(x) }

	switch {
	case r.isWithinTolerance():
		return fmt.Sprintf("the members %v tolerate the failure of %v", r.members(), missing)
	case len(r.members())-len(missing) >= 3 && !slices.ContainsFunc(missing, wasKilled):
		return "three ready replicas remain after graceful stops"
	case len(r.running()) > 0 && !slices.ContainsFunc(r.running(), lacksQuorum):
		return "a quorum of the voters runs"
	}
	return ""
}

func (r *rollout) hasRunningQuorum(x *replica) bool {
	voters, _ := r.rolesOf(x)
	all := len(voters)
	return 2*len(slices.DeleteFunc(voters, (*replica).isDown)) > all
}

func (r *rollout) beginStop(x *replica) {
	f := r.fates[x]
	f.leftAt, f.hasBeenStopped, f.isStopping = time.Now(), true, true
	f.votersBefore, _ = r.rolesOf(x)

	ctx, store := within(r.t, stopDeadline), x.store
	x.tasks.Go(func() {
		err := store.GracefulStop(ctx)
		r.events <- func() { r.endStop(x, err) }
	})
}

func (r *rollout) endStop(x *replica, err error) {
	f := r.fates[x]
	r.t.Logf("%s %v has stopped after %v: %v", time.Now().Format("04:05.000"), x, time.Since(f.leftAt), err)
	r.judgeStop(x, err)

	if r.isWithinTolerance() && !r.outage.lastsBeyond(f.leftAt.Add(-promptly)) {
		r.release(x)
	}
	f.isStopping, f.stoppedAt = false, time.Now()
	r.crash(x)
}

// expectedToStay leaves out the voters of which x can know that they stop or have failed.
func (r *rollout) expectedToStay(voters []*replica, x *replica) []*replica {
	return slices.DeleteFunc(slices.Clone(voters), func(y *replica) bool {
		other := r.fates[y]
		return other.hasBeenStopped && !other.leftAt.After(r.fates[x].leftAt) ||
			!other.leftAt.IsZero() && time.Since(other.leftAt) > noticeTime
	})
}

// judgeStop checks a stop that has just returned.
func (r *rollout) judgeStop(x *replica, err error) {
	f := r.fates[x]
	voters, learners := r.rolesOf(x)

	// What a replica has said in its last run stands until the others hear from it again.
	couldGoOn := r.those(func(_ *replica, other *fate) bool {
		isNews := other.hasStoppedBefore && f.leftAt.Sub(other.openedAt) < noticeTime
		return !other.hasBeenStopped && !other.mayBeHeardLate && !isNews
	})

	result := stopResult{
		replica: x, err: err, took: time.Since(f.leftAt), voters: voters, learners: learners,
		staying: r.expectedToStay(voters, x), couldGoOn: couldGoOn, isDemoted: r.isDemoted(x),
	}
	if broken := result.brokenPromise(); broken != "" {
		r.t.Error(broken)
	}

	// On a whole network, and with a quorum, nothing stands in the way of a stop.
	if err != nil && !r.outage.lastsBeyond(f.leftAt.Add(-promptly)) && len(r.missing()) == 0 && !r.mayWait(x) {
		r.t.Errorf("%v fails to stop in a healthy cluster: %v", x, err)
	}

	// Only an outage or a later operation holds up the others, and nothing holds up one of three without a standby.
	waited := result.took
	if len(f.votersBefore) > 3 || len(r.replicas) > 3 {
		waited = min(waited, time.Since(r.disturbedAt))
	}
	if waited > promptly && !r.mayWait(x) {
		r.t.Errorf("%v stops only after %v, with the voters %v and the learners %v: %v",
			x, result.took, voters, learners, err)
	}
}

// hasHeardOfStop is false if an outage or a restart may have kept x from hearing that the other one stops.
func (r *rollout) hasHeardOfStop(x, other *replica) bool {
	f := r.fates[other]
	wasAway := other.isDown() && r.fates[x].openedAt.After(f.leftAt)
	return f.hasBeenStopped && !r.outage.lastsBeyond(f.leftAt) && !wasAway
}

// mayWait reports whether a stop may take its whole deadline: the quorum is at stake, and somebody could go on for whom
// the vote cannot be moved.
func (r *rollout) mayWait(x *replica) bool {
	before := r.fates[x].votersBefore
	voters, _ := r.rolesOf(x)
	endsQuorum := func(voters []*replica) bool {
		return slices.Contains(voters, x) && 2*len(r.expectedToStay(voters, x)) <= len(voters)
	}
	if !endsQuorum(before) && !endsQuorum(voters) {
		return false
	}

	couldGoOn := r.those(func(y *replica, _ *fate) bool { return y != x && !r.hasHeardOfStop(x, y) })
	isSilent := slices.ContainsFunc(couldGoOn, (*replica).isDown)
	if len(voters) == 3 {
		couldGoOn = slices.DeleteFunc(couldGoOn, func(y *replica) bool { return slices.Contains(voters, y) })
	}
	return len(couldGoOn) > 0 && (isSilent || len(r.missing()) > 0)
}

// finish lets the operations end, and expects a quorum: first as promised, and then with one replica missing.
func (r *rollout) finish() {
	r.waitUntil(func() bool { return len(r.stopping()) == 0 && !r.outage.lastsBeyond(time.Now()) })

	if promise := r.promisesQuorum(); promise != "" {
		r.expectService(promise)
		return
	}

	// The last to leave is the most likely to have a vote.
	down := r.down()
	r.launch(down[:max(0, len(down)-1)]...)
	r.expectService("only one replica is missing")
}

// expectService reads and writes on the running replicas.
func (r *rollout) expectService(promise string) {
	ctx := within(r.t, 30*time.Second)
	for _, x := range r.running() {
		step := fmt.Sprintf("%v does not serve, although %s", x, promise)
		r.check(step, x.store.WaitReady(ctx))
		r.check(step, r.clients.read(ctx, x.store))
	}

	r.check("writing", r.clients.write(ctx, r.running()[0].store))
	r.expectThreeVoters()
}
