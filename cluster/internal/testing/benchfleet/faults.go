//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// stallWorker starts pods in a service that a stopped worker follows. One that waited for it would wait until its lease
// ends, so a start counts as delayed if it takes a tenth of Failover longer than the slowest one before the stall.
func (f *fleet) stallWorker(ctx context.Context) (figures, error) {
	leader, _, err := f.settledLeader(ctx)
	if err != nil {
		return nil, err
	}

	stalled := f.hostsOf(stalling)[0]
	timeStarts := func() (millis []float64, err error) {
		for began := time.Now(); len(millis) < 20 && err == nil && time.Since(began) < f.Failover/5; {
			// Within its lease.
			var took time.Duration
			took, err = ask[time.Duration](ctx, leader, "Server.TimeStart", workerName(stalled, 0))
			millis = append(millis, 1000*took.Seconds())
		}
		slices.Sort(millis)
		return millis, err
	}

	before, err1 := timeStarts()
	err2 := stalled.process.Signal(syscall.SIGSTOP)
	during, err3 := timeStarts()
	inTime, _ := slices.BinarySearch(during, slices.Max(before)+1000*f.Failover.Seconds()/10)
	return figures{
		"starts":             float64(len(during)),
		"delayed":            float64(len(during) - inTime),
		"medianMillisBefore": before[len(before)/2],
		"medianMillis":       during[len(during)/2],
		"worstMillisBefore":  slices.Max(before),
		"worstMillis":        slices.Max(during),
	}, errors.Join(err1, err2, err3, stalled.process.Signal(syscall.SIGCONT))
}

func (f *fleet) killFollower(ctx context.Context) (figures, error) {
	return f.killServers(ctx, func(leader *child) []*child {
		return []*child{f.servers[(slices.Index(f.servers, leader)+1)%f.Servers]}
	})
}

func (f *fleet) killLeader(ctx context.Context) (figures, error) {
	return f.killServers(ctx, func(leader *child) []*child { return []*child{leader} })
}

func (f *fleet) restartServers(ctx context.Context) (figures, error) {
	return f.killServers(ctx, func(*child) []*child { return f.servers })
}

// killServers first lets one server lead both the store and the controllers, whose death is the worst. If all are
// killed they are started again at once, and otherwise by the next step.
func (f *fleet) killServers(ctx context.Context, choose func(leader *child) []*child) (figures, error) {
	leader, before, err := f.settledLeader(ctx)
	i := slices.IndexFunc(f.servers, func(c *child) bool { return c.name == before.Store.Leader })
	if i >= 0 && !before.Store.Leading {
		_, err = ask[None](ctx, f.servers[i], "Server.HandOverStore", leader.name)
	}
	if err != nil {
		return nil, err
	}

	got, workBefore := figures{}, f.readWork(ctx)
	err = f.timeOutage(ctx, choose(leader), got)
	f.addWorkSince(ctx, workBefore, got)
	err = errors.Join(err, f.countHarm(ctx, before.Store.Revision, got))
	got["harmed"] = got["down"] + got["moved"]
	return got, err
}

// timeOutage kills servers, and waits until the cluster has settled.
func (f *fleet) timeOutage(ctx context.Context, victims []*child, got figures) error {
	began := time.Now()
	killAll(victims)
	if len(f.liveServers()) == 0 {
		if err := f.reviveServers(ctx); err != nil {
			return err
		}
	}

	if err := f.await(ctx, func() error { _, _, err := f.findLeader(ctx); return err }); err != nil {
		return err
	}

	got["secondsToLeader"] = time.Since(began).Seconds()
	for led := time.Now(); time.Since(led) < f.Failover*2/3 && retry.Sleep(ctx, time.Second); {
		// Each lease that is to end has ended then.
		f.showProgress(ctx, "watching")
	}

	err := f.awaitLeases(ctx) // a worker without one stays Up for a while
	got["secondsToLeases"] = time.Since(began).Seconds()
	err = errors.Join(err, f.settle(ctx))
	got["seconds"] = time.Since(began).Seconds()
	return err
}

// awaitLeases waits until each worker has a lease that names a server that lives.
func (f *fleet) awaitLeases(ctx context.Context) error {
	return f.await(ctx, func() error {
		if served := int(f.sum(ctx, "Server.CountLeases", f.liveServers())); served != f.alive {
			return fmt.Errorf("%d of %d workers have a lease and a server", served, f.alive)
		}
		return nil
	})
}

func (f *fleet) countHarm(ctx context.Context, after raftstore.Revision, got figures) error {
	down, lost, err := f.countDown(ctx, after)
	if err != nil {
		return err
	}
	got["down"], got["lost"] = float64(down), float64(lost)

	leader, _, err := f.findLeader(ctx)
	if err != nil {
		return err
	}

	c, err := ask[Census](ctx, leader, "Server.CountPods", after)
	got["moved"] = float64(c.Moved)
	return err
}

// killWorkers stops their processes, since a machine that dies does not close its connections.
func (f *fleet) killWorkers(ctx context.Context) (figures, error) {
	_, before, err := f.settledLeader(ctx)
	if err != nil {
		return nil, err
	}

	retry.Sleep(ctx, f.Failover/2) // with a lease, that outlasts the leader's patience after the step before
	dead := f.hostsOf(doomed)
	defer killAll(dead)

	got := figures{"pods": f.sum(ctx, "Workers.Running", dead), "limitSeconds": 2 * f.Failover.Seconds()}
	f.hosts, f.alive = slices.DeleteFunc(f.hosts, func(h host) bool { return h.kind == doomed }), f.alive-f.Workers/10
	began := time.Now()

	for _, c := range dead {
		if err := c.process.Signal(syscall.SIGSTOP); err != nil {
			return nil, fmt.Errorf("stopping %s: %w", c.name, err)
		}
	}

	err = f.settle(ctx)
	got["seconds"] = time.Since(began).Seconds()
	return got, errors.Join(err, f.countHarm(ctx, before.Store.Revision, got))
}
