package glue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
)

// Users change jobs, nodes, services and leases within the round trips of a distant scheduler. No user overcommits a
// node, so each revision of the store must hold the invariants of ledger.
func TestDecisionsHoldAtEveryRevision(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 40) {
		synctest.Test(t, func(t *testing.T) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			rng := rand.New(rand.NewSource(int64(seed)))
			u := &user{batchSystem: newBatchSystem(t, c.Leader(), userNodes...), rng: rng}

			preempt := pick(rng, "", scheduler.PreemptLower)
			for _, name := range c.Names() {
				if near := u.store.Stats().Name; name != near {
					c.Delay(name, near, time.Duration(1+rng.Intn(10))*time.Millisecond)
					newBatchSystem(t, c.Node(name)).schedule(preempt)
				}
			}

			for range 300 {
				u.act()
				time.Sleep(time.Duration(rng.Intn(2)*rng.Intn(40)) * time.Millisecond)
			}

			time.Sleep(time.Minute)
			if err := auditHistory(t.Context(), u.store); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		})
	}
}

var (
	userNodes   = []string{"a", "b", "c", "d"}
	errDeclined = errors.New("the change would overcommit a node")
)

const userAddrs = "10.0.0.0/29"

func pick[T any](rng *rand.Rand, values ...T) T { return values[rng.Intn(len(values))] }

// user makes random changes, each in one transaction.
type user struct {
	*batchSystem
	rng       *rand.Rand
	leases    []*raftstore.Lease
	gangCount int
}

func (u *user) act() {
	pick(u.rng, u.submit, u.submit, u.submit, u.submitGang, u.editJob, u.editJob, u.editJob, u.editJob, u.deleteJob,
		u.deleteJob, u.editNode, u.editNode, u.putRunner, u.deleteRunner, u.putService, u.disrupt)()
}

func (u *user) commit(f func(*raftstore.Tx) error, opts ...raftstore.WriteOption) {
	_, err := u.store.Update(u.t.Context(), func(tx *raftstore.Tx) error {
		if err := f(tx); err != nil {
			return err
		}

		after := newLedger()
		for _, prefix := range []string{"/jobs/", "/nodes/"} {
			for kv := range tx.Range(raftstore.Range{Prefix: prefix}) {
				after.add(kv)
			}
		}
		if after.checkCapacity() != nil {
			return errDeclined
		}
		return nil
	}, opts...)

	if !errors.Is(err, errDeclined) && !errors.Is(err, raftstore.ErrNotFound) && !errors.Is(err, service.ErrExhausted) {
		check(err)
	}
}

func (u *user) newJob(name string) batchJob {
	return batchJob{Name: name, GPUs: pick[int64](u.rng, 1, 2, 4, 4, 8), Priority: u.rng.Int31n(3)}
}

// jobName may name a member of the latest gang.
func (u *user) jobName() string {
	if u.rng.Intn(3) == 0 {
		return fmt.Sprintf("g%d-%d", u.gangCount, u.rng.Intn(3))
	}
	return fmt.Sprint("j", u.rng.Intn(6))
}

// submit replaces a job of that name with a pending one.
func (u *user) submit() {
	j := u.newJob(fmt.Sprint("j", u.rng.Intn(6)))
	u.commit(func(tx *raftstore.Tx) error { return u.jobs.PutTx(tx, j.Name, j) })
}

// submitGang deletes the last gang but one.
func (u *user) submitGang() {
	u.gangCount++
	gang := scheduler.Gang{Namespace: "batch", Name: fmt.Sprint("g", u.gangCount), Min: 2 + u.rng.Intn(2)}
	member := u.newJob("")

	u.commit(func(tx *raftstore.Tx) error {
		for i := range 3 {
			member.Name, member.Gang = fmt.Sprint(gang.Name, "-", i), gang.Name
			check(u.jobs.PutTx(tx, member.Name, member))
			check(u.jobs.DeleteTx(tx, fmt.Sprintf("g%d-%d", u.gangCount-2, i)))
		}
		return u.gangs.PutTx(tx, gang.Key(), gang)
	})
}

func (u *user) editJob() {
	name, other, zone, kind := u.jobName(), u.newJob(""), pick(u.rng, "", "a", "b"), u.rng.Intn(6)
	gang := pick(u.rng, "", fmt.Sprint("g", u.gangCount))

	u.commit(func(tx *raftstore.Tx) error {
		return u.jobs.UpdateTx(tx, name, func(j *batchJob) error {
			switch {
			case kind == 0:
				j.Priority = other.Priority
			case kind == 1 && j.Node == "":
				j.Zone = zone
			case kind == 2 && j.Node == "":
				j.Gang = gang
			case kind <= 2 && j.Node != "":
				j.Done = true
			default:
				j.GPUs = other.GPUs
			}
			return nil
		})
	})
}

func (u *user) deleteJob() {
	name := u.jobName()
	u.commit(func(tx *raftstore.Tx) error { return u.jobs.DeleteTx(tx, name) })
}

func (u *user) editNode() {
	node := gpuNode(pick(u.rng, userNodes...), pick[int64](u.rng, 2, 4, 8, 8))
	node.Unschedulable = u.rng.Intn(5) == 0
	isDeleted := u.rng.Intn(6) == 0

	u.commit(func(tx *raftstore.Tx) error {
		if isDeleted {
			return u.nodes.DeleteTx(tx, node.Name)
		}
		return u.nodes.PutTx(tx, node.Name, node)
	})
}

// lifetime returns a new lease, an old one, or none.
func (u *user) lifetime() []raftstore.WriteOption {
	switch u.rng.Intn(3) {
	case 0:
		return nil
	case 1:
		u.leases = append(u.leases, must(u.store.Grant(u.t.Context(), time.Minute)))
	}

	if len(u.leases) == 0 {
		return nil
	}
	return []raftstore.WriteOption{raftstore.OnLease(pick(u.rng, u.leases...).ID())}
}

// putRunner stores an owner's address beside the claim.
func (u *user) putRunner() {
	name := fmt.Sprint("runner", u.rng.Intn(4))
	u.commit(func(tx *raftstore.Tx) error {
		addr, err := newPool(u.store, userAddrs, 0).TakeTx(tx, name)
		tx.Put("/runners/"+name, []byte(addr.String()))
		return err
	}, u.lifetime()...)
}

func (u *user) deleteRunner() {
	name := fmt.Sprint("runner", u.rng.Intn(4))
	u.commit(func(tx *raftstore.Tx) error {
		newPool(u.store, userAddrs, 0).FreeTx(tx, name)
		tx.Delete("/runners/" + name)
		return nil
	})
}

// putService passes the lease to the put or to the transaction.
func (u *user) putService() {
	key, ofPut, ofUpdate := fmt.Sprint("a/web", u.rng.Intn(4)), u.lifetime(), u.lifetime()
	web := serviceOfType(pick(u.rng, clusterparts.TypeClusterIP, clusterparts.TypeNodePort))
	u.commit(func(tx *raftstore.Tx) error {
		return newServices(u.store, userAddrs).PutTx(tx, key, web, ofPut...)
	}, ofUpdate...)
}

// disrupt ends a lease, deposes the scheduler, or lets LostAfter pass.
func (u *user) disrupt() {
	switch kind := u.rng.Intn(6); {
	case kind == 0:
		_, _, err := u.store.DeleteRange(u.t.Context(), raftstore.Range{Prefix: "scheduler/"})
		check(err)
	case kind == 1:
		time.Sleep(time.Second)
	case len(u.leases) > 0:
		check(u.leases[0].Revoke(u.t.Context()))
		u.leases = u.leases[1:]
	}
}

// auditHistory checks each revision of the store, and that the scheduler has nothing left to do at the last.
func auditHistory(ctx context.Context, store *raftstore.Store) error {
	before, last := newLedger(), store.Revision()
	hasRun := map[string]bool{}

	for rev := raftstore.Revision(2); rev <= last; rev++ {
		after := newLedger()
		for kv, err := range store.Range(ctx, raftstore.Range{Prefix: "/"}, raftstore.AtRevision(rev)) {
			after.add(must(kv, err))
		}

		err := errors.Join(after.checkCapacity(), after.checkClaims(), after.checkDecisions(before, hasRun))
		if err != nil {
			return fmt.Errorf("at revision %d: %w", rev, err)
		}
		before = after
	}

	return before.checkSettled()
}
