package glue_test

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/service"
)

// trackerWithPodsOn has the service default/web, with a pod on each machine.
func trackerWithPodsOn(replicas []*replica) *service.Tracker {
	tracker, web := must(service.NewTracker(service.TrackerConfig{})), clusterparts.Labels{"app": "web"}
	check(tracker.SetService(clusterparts.Service{
		Namespace: "default", Name: "web", Selector: web, Ports: []clusterparts.ServicePort{{Port: 80}},
	}))

	for _, r := range replicas {
		check(tracker.SetPod(clusterparts.Pod{
			Namespace: "default", Name: r.name, Labels: web, Node: r.name, Ready: true,
			Addrs: []netip.Addr{r.host.Addr()},
		}))
	}

	check(tracker.Sync(0))
	return tracker
}

func TestAvoidSuspects(t *testing.T) {
	withFleet(t, 1, func(f *fleet) {
		all := f.provision(5)
		trackers := map[string]*service.Tracker{}
		for _, r := range all {
			trackers[r.name] = trackerWithPodsOn(all)
		}

		f.hasGossip = true
		f.program = func(ctx context.Context, m machine) {
			glue.AvoidSuspects(ctx, trackers[m.members.Self().Name], m.members)
		}
		f.startAsFounders(all...)

		targetsOf := func(r *replica) (nodes []string) {
			services := must(clusterparts.Collect(f.t.Context(), trackers[r.name].Watch))
			targets, _ := services["default/web"].For("", false, r.name, "", clusterparts.ToVIP)
			for _, target := range targets {
				nodes = append(nodes, target.Node)
			}
			return nodes
		}

		wantOnlyRunning := func(step string, after time.Duration) {
			synctest.Sleep(after)
			for _, r := range f.running() {
				if got := targetsOf(r); !slices.Equal(got, namesOf(f.running())) {
					f.t.Errorf("%s: %v sends to %v", step, r, got)
				}
			}
		}

		wantOnlyRunning("at the start", 10*time.Second)
		f.crash(all[0])
		wantOnlyRunning("after a power cut", 3*time.Second)
		f.stop(gracefully, all[1])
		wantOnlyRunning("after a graceful stop", time.Second)
		f.start(all[0], all[1])
		wantOnlyRunning("after their return", 10*time.Second)

		f.network.Partition([]string{all[4].name})
		time.Sleep(30 * time.Second)
		if got := targetsOf(all[4]); len(got) != 3 || !slices.Contains(got, all[4].name) {
			f.t.Errorf("a machine that suspects all others sends to %v", got)
		}
	})
}

func TestAvoidSuspectsRejectsNil(t *testing.T) {
	if err := glue.AvoidSuspects(t.Context(), nil, nil); !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("the error is %v", err)
	}
}
