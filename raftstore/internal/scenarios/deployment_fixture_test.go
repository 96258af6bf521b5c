package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// deployment runs replicas as the guides show it, with default timeouts and only the public API.
type deployment struct {
	*raftstoretest.Cluster
	t *testing.T
}

func deploy(t *testing.T, replicas int, test func(*deployment), opts ...raftstoretest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &deployment{raftstoretest.New(t, replicas, opts...), t}
		test(d)
	})
}

func (d *deployment) within(timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(d.t.Context(), timeout)
	d.t.Cleanup(cancel)
	return ctx
}

func (d *deployment) check(step string, err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatalf("%s: %v", step, err)
	}
}

func (d *deployment) running() []string {
	return slices.DeleteFunc(d.Names(), func(name string) bool { return d.Node(name) == nil })
}

// grow starts replicas with new names, and waits until all replicas are ready.
func (d *deployment) grow(n int) {
	d.t.Helper()
	for range n {
		d.Add(nil)
	}
	d.awaitReady()
}

func (d *deployment) awaitReady() {
	d.t.Helper()
	ctx := d.within(2 * time.Minute)
	for _, name := range d.running() {
		for last := error(nil); ; time.Sleep(250 * time.Millisecond) {
			if ctx.Err() != nil {
				d.t.Fatalf("%s is not ready: %v", name, last)
			}

			last = d.Node(name).CheckReady(ctx)
			if last == nil {
				break
			}
		}
	}
}

type stopFunc = func(*raftstore.Store, context.Context) error

var (
	gracefully stopFunc = (*raftstore.Store).GracefulStop
	forGood    stopFunc = (*raftstore.Store).Retire
)

// stop stops replicas concurrently, and switches each machine off as soon as its call returns.
func (d *deployment) stop(how stopFunc, names ...string) {
	d.t.Helper()
	errs := make([]error, len(names))

	var stops sync.WaitGroup
	for i, name := range names {
		stops.Go(func() {
			errs[i] = how(d.Node(name), d.within(time.Minute))
			d.Crash(name)
		})
	}

	stops.Wait()
	d.check(fmt.Sprint("stopping ", names), errors.Join(errs...))
}

func (d *deployment) expectWrites() {
	d.t.Helper()
	for _, name := range d.running() {
		_, err := d.Node(name).Put(d.within(30*time.Second), "probe", nil)
		d.check("writing on "+name, err)
	}
}

// expectVoters expects that the cluster has so many voters, and that all of them run.
func (d *deployment) expectVoters(want int) {
	d.t.Helper()
	d.expectWrites()

	voters := slices.DeleteFunc(d.Leader().Peers(), func(p raftstore.Peer) bool { return p.Learner })
	isDown := func(p raftstore.Peer) bool { return d.Node(p.Name) == nil }
	if len(voters) != want || slices.ContainsFunc(voters, isDown) {
		d.t.Fatalf("the voters are %v; want %d of %v", voters, want, d.running())
	}
}
