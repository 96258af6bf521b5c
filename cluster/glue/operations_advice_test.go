package glue_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// The operator reads the store's messages as a person would.
var (
	adviceToStart   = regexp.MustCompile(`start the missing voters \(([^)]+)\)`)
	adviceToRecover = regexp.MustCompile(`recover from (n\d+@\w+)`)
	adviceToForget  = regexp.MustCompile(`Bring (n\d+) back`)
)

func (o *operator) awaitReady() {
	o.t.Helper()
	o.awaitQuorum()
	o.eventually("waiting until all are ready", o.checkReady)
}

// awaitQuorum waits until all replicas serve, and follows the advice of any that does not. The network must be whole.
func (o *operator) awaitQuorum() {
	o.t.Helper()
	o.expectElection()
	o.eventually("waiting for a quorum", func(context.Context) error {
		for _, r := range o.pick(len(o.running())) {
			o.expectOneCluster()
			if err := r.store.WaitReady(within(o.t, 7*time.Second)); err != nil {
				o.followOutageAdvice(err.Error())
				return fmt.Errorf("%v: %w", r, err)
			}
		}
		return nil
	})
}

func (o *operator) followOutageAdvice(advice string) {
	survivor := adviceToRecover.FindStringSubmatch(advice)
	if survivor == nil {
		return
	}

	o.t.Logf("following: %s", advice)
	if missing := adviceToStart.FindStringSubmatch(advice); missing != nil && o.wake(missing[1]) {
		return
	}
	if !o.hasLostDisks {
		o.t.Errorf("a recovery is advised, although no disk was lost: %s", advice)
	}
	o.recoverFrom(survivor[1])
}

// wake starts those of the listed replicas that are asleep, and reports whether there were any.
func (o *operator) wake(list string) bool {
	listed := slices.DeleteFunc(slices.Clone(o.asleep), func(r *replica) bool {
		return !r.isDown() || !slices.Contains(strings.Split(list, ", "), r.name)
	})

	o.start(listed...)
	return len(listed) > 0
}

// recoverFrom does what Config.RecoverFrom says.
func (o *operator) recoverFrom(survivor string) {
	all := o.running()
	o.expectOneCluster()
	o.recoveries++

	o.crash(all...)
	o.config.RecoverFrom, o.hasLostDisks = survivor, false

	for _, r := range all {
		err := o.open(r, all)
		if errors.Is(err, raftstore.ErrCluster) {
			r.disk = disk.New()
			err = o.open(r, all)
		}
		o.check("restarting "+r.name+" for the recovery", err)
	}
}

// followQuorumAdvice does what Quorum.Advice says until it says nothing. Advice to check a disk or a link must pass by
// itself, since none is broken.
func (o *operator) followQuorumAdvice() {
	o.t.Helper()
	o.eventually("following the advice", func(ctx context.Context) error {
		m := o.pick(1)[0].machine
		q, err := m.store.CheckQuorum(ctx)
		advice := q.Advice()
		if err != nil || advice == "" {
			return err
		}

		switch lost := adviceToForget.FindStringSubmatch(advice); {
		case lost != nil && o.wake(lost[1]):
		case lost != nil && o.named(lost[1]).isDown():
			o.t.Logf("following: %s", advice)
			err = forget(within(o.t, time.Minute), m, lost[1])
			if err == nil && strings.Contains(advice, "add another server") {
				o.start(o.provision(1)...)
			}
		case strings.Contains(advice, "Add servers") && len(o.running()) < 3:
			o.start(o.provision(3 - len(o.running()))...)
		}

		time.Sleep(2 * time.Second)
		return errors.Join(errors.New(advice), err)
	})
}

func forget(ctx context.Context, m machine, name string) error {
	if m.members == nil {
		return m.store.Forget(ctx, name)
	}
	return glue.Forget(ctx, m.store, m.members, name)
}
