package glue_test

import (
	"context"
	"errors"
	"slices"
	"time"
)

const (
	electionLimit = 15 * time.Second // "within seconds", at a round trip of 400 ms and with loss
	slowHandover  = 30 * time.Second // the guide's figure for slow links or disks
)

// expectElection holds on a whole network: voters that are a quorum and can talk have a leader within seconds.
func (o *operator) expectElection() {
	o.t.Helper()
	leads := func(r *replica) bool { return r.store.Stats().Leading }

	for began := time.Now(); !slices.ContainsFunc(o.running(), leads); time.Sleep(100 * time.Millisecond) {
		if !o.areVotersAQuorum() {
			return
		}
		if time.Since(began) > electionLimit {
			all := o.running()
			o.t.Fatalf("%v have no leader after %v: %s", all, electionLimit, all[0].store.Stats().Waiting)
		}
	}
}

// areVotersAQuorum reports whether each running voter counts a quorum of running voters. A replica that has lost its
// disk is no voter, whatever its name. Before the founding, the founders are the voters.
func (o *operator) areVotersAQuorum() bool {
	voting := slices.DeleteFunc(o.running(), func(r *replica) bool {
		voters, _ := o.rolesOf(r)
		return !slices.Contains(voters, r)
	})
	if len(voting) == 0 {
		return len(o.clusters) == 0
	}

	return !slices.ContainsFunc(voting, func(r *replica) bool {
		voters, _ := o.rolesOf(r)
		up := slices.DeleteFunc(slices.Clone(voting), func(y *replica) bool { return !slices.Contains(voters, y) })
		return 2*len(up) <= len(voters)
	})
}

// expectOneCluster holds at all times: only a recovery makes another cluster.
func (o *operator) expectOneCluster() {
	o.t.Helper()
	for _, r := range o.running() {
		if id := r.store.Stats().Cluster; id != "" && !slices.Contains(o.clusters, id) {
			o.clusters = append(o.clusters, id)
		}
		if len(o.clusters) > 1+o.recoveries {
			o.t.Fatalf("%v is in a second cluster: %v after %d recoveries", r, o.clusters, o.recoveries)
		}
	}
}

// gracefully is a graceful stop that must end on an answer or at its deadline, and promptly in a healthy cluster.
func (o *operator) gracefully(ctx context.Context, m machine) error {
	x, began := o.named(m.store.Stats().Name), time.Now()
	wasHealthy := o.isHealthy(x, began)
	staying := slices.DeleteFunc(slices.Clone(o.replicas), func(y *replica) bool {
		return y.isStopping.Load() || y.live.Load() == nil
	})

	voters, learners := o.rolesOf(x)
	err := m.store.GracefulStop(ctx)

	result := stopResult{replica: x, err: err, took: time.Since(began)}
	result.voters, result.learners = o.rolesOf(x)

	// A standby that returns after the stop's decision can get a vote before the store has closed.
	healed := o.outageEnd.Load()
	if healed != nil && time.Since(*healed).Abs() < time.Second && len(voters) == 3 && len(result.voters) == 4 {
		result.voters, result.learners = voters, learners
	}

	result.isDemoted = o.isDemoted(x) || slices.Contains(o.wiped, x)
	result.staying = slices.DeleteFunc(staying, func(y *replica) bool { return !slices.Contains(result.voters, y) })
	result.couldGoOn = slices.DeleteFunc(slices.Clone(o.replicas), func(y *replica) bool {
		// What a replica has said in its last run stands until the others hear from it again.
		returnedAt := y.returnedAt.Load()
		return y.isStopping.Load() || returnedAt != nil && began.Sub(*returnedAt) < noticeTime
	})
	if broken := result.brokenPromise(); broken != "" {
		o.t.Error(broken)
	}

	limit := promptly
	if o.isSlow {
		limit = slowHandover
	}
	if wasHealthy && o.isHealthy(x, began) && result.took > limit {
		o.t.Errorf("%v stops only after %v in a healthy cluster: %v", x, result.took, err)
	}

	if m.members == nil {
		return err
	}
	return errors.Join(err, m.members.Shutdown(ctx))
}

// isHealthy reports whether the network has been whole since a time, and each of x's peers is up or stops in order.
func (o *operator) isHealthy(x *replica, since time.Time) bool {
	if until := o.outageEnd.Load(); until != nil && until.After(since.Add(-promptly)) {
		return false
	}

	voters, learners := o.rolesOf(x)
	return !slices.ContainsFunc(append(voters, learners...), func(y *replica) bool {
		return y.live.Load() == nil && !y.isStopping.Load()
	})
}
