package glue_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// bootRow is a ready pod, which has the name of its node.
type bootRow struct{ Node, Boot string }

func watchBootRows(m machine) clusterparts.Watch[clusterparts.Pod] {
	rows := table.New[bootRow](m.store, "/rows/")
	rows.Local = true

	pod := func(r bootRow) (clusterparts.Pod, bool) {
		return clusterparts.Pod{Namespace: "default", Name: r.Node, Node: r.Node, Ready: true}, true
	}
	return glue.NetworkPods(rows.Watch, m.members, pod, func(r bootRow) string { return r.Boot })
}

func TestReadinessEndsWithItsBoot(t *testing.T) {
	withFleet(t, 1, func(f *fleet) {
		all := f.provision(3)
		observer, restarted := all[0], all[1]

		var isReady sync.Map // by the row's key, as the observer's watch has it
		f.hasGossip = true
		f.program = func(ctx context.Context, m machine) {
			for ev, err := range watchBootRows(m)(ctx) {
				if err == nil && ev.Op == clusterparts.Put && m.members.Self().Name == observer.name {
					isReady.Store(ev.Key, ev.Value.Ready)
				}
			}
		}
		f.startAsFounders(all...)

		write := func(key string, row bootRow) {
			f.eventually("writing a row", func(ctx context.Context) error {
				_, err := table.New[bootRow](observer.store, "/rows/").Put(ctx, key, row)
				return err
			})
		}
		report := func(r *replica) { write(r.name, bootRow{r.name, r.members.Self().Boot}) }

		wantReady := func(step string, want bool) {
			synctest.Sleep(20 * time.Second)
			for key, want := range map[string]bool{restarted.name: want, "older": true, "stranger": true} {
				if got, _ := isReady.Load(key); got != want {
					f.t.Errorf("%s: the readiness of %s is %v, want %v", step, key, got, want)
				}
			}
		}

		write("older", bootRow{Node: restarted.name})
		write("stranger", bootRow{Node: "unknown", Boot: "any"})
		report(restarted)
		wantReady("at the start", true)

		f.stop(gracefully, restarted)
		wantReady("after a graceful stop", false)
		f.start(restarted)
		wantReady("after the return", false)
		report(restarted)
		wantReady("after the new report", true)

		f.crash(restarted)
		wantReady("after a failure, which proves nothing", true)
		f.start(restarted)
		wantReady("after the return from a crash", false)

		report(restarted)
		wantReady("after the last report", true)
		f.crash(all...)
		f.start(restarted)
		pods, err := clusterparts.Collect(within(f.t, 10*time.Second), watchBootRows(restarted.machine))
		if err != nil || len(pods) != 3 || pods[restarted.name].Ready {
			f.t.Errorf("a machine that is alone has the pods %v, and the error %v", pods, err)
		}
	})
}
