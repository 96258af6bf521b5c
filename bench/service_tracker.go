package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/service"
	discovery "k8s.io/api/discovery/v1"
)

const (
	reconciler = "k8s.io/endpointslice 0.37.0"
	endpoints  = "one Endpoints object, k8s.io/api 0.37.0"
)

// trackerRows measure the time from one pod's change to the updated slice. They compare package service's tracker with
// the reconciler of Kubernetes' endpoint slice controller, on the same pods, in memory, without API server, informers
// or work queue.
func trackerRows() (all []row) {
	type tracking = contender.Tracking
	add := func(
		work, unit, peer string, t target, ours, theirs *sharedRounds[tracking], figure func(tracking) float64,
	) {
		all = append(all, row{area: "service-tracker", work: work, unit: unit, peer: peer, target: t,
			ours: ours.side(figure), theirs: theirs.side(figure)})
	}

	rate := func(t tracking) float64 { return 1e6 / t.ChangeUS }
	micros := func(t tracking) float64 { return t.ChangeUS }
	writes := func(t tracking) float64 { return t.Writes }
	bytes := func(t tracking) float64 { return t.Bytes }

	ours, theirs := map[int]*sharedRounds[tracking]{}, map[int]*sharedRounds[tracking]{}
	for _, pods := range []int{100, 1_000, 5_000} {
		ours[pods] = &sharedRounds[tracking]{measure: trackOurs(1, pods)}
		theirs[pods] = &sharedRounds[tracking]{measure: trackTheirs(1, pods)}
	}

	add("one pod of 1,000 changes, rate at p50",
		"changes/s", reconciler, ratioAtLeast(900), ours[1_000], theirs[1_000], rate)
	add("one pod of 1,000 changes: slices written",
		"slices", reconciler, figureAtMost(1), ours[1_000], theirs[1_000], writes)
	add("random life of 300 pods, 1,000 changes: slices written", "slices", reconciler+", mean of 3", ratioAtMost(1),
		&sharedRounds[tracking]{measure: ourSliceWrites()}, &sharedRounds[tracking]{measure: peerSliceWrites()}, writes)

	large := &sharedRounds[tracking]{measure: trackOurs(10_000, 25)}
	largeToo := &sharedRounds[tracking]{measure: trackTheirs(10_000, 25)}
	add("10,000 services × 25: one pod changes, p50", "µs", reconciler, ratioAtMost(0.04), large, largeToo, micros)
	// Live heap with all pods, services and slices. Kubernetes' objects have more fields.
	add("10,000 services × 25: memory", "MB", reconciler, figureAtMost(150), large, largeToo, func(t tracking) float64 {
		return t.HeapMB
	})

	// Both sizes are in the protobuf that Kubernetes' watchers receive: the updated slice, or the service's whole
	// Endpoints object, which has less detail per endpoint except for the pod's UID. It has no zones, so these are not
	// counted.
	for _, of := range []struct {
		pods int
		less float64
	}{{100, 1}, {1_000, 10}, {5_000, 50}} {
		add("one pod of "+formatThousands(of.pods)+" changes: what a watcher gets", "B", endpoints,
			ratioAtMost(1/of.less),
			ours[of.pods], theirs[of.pods], bytes)
	}
	return all
}

func trackTheirs(services, pods int) func(context.Context) (contender.Tracking, error) {
	return func(ctx context.Context) (contender.Tracking, error) {
		f, err := runWork(ctx, peerPath("kube"), "tracked", strconv.Itoa(services), strconv.Itoa(pods))
		return f.Tracking, err
	}
}

// trackOurs measures a tracker with the given numbers of services and pods per service.
func trackOurs(services, pods int) func(context.Context) (contender.Tracking, error) {
	return func(ctx context.Context) (f contender.Tracking, err error) {
		before := contender.HeapMB()
		t, err := newTracker(services, pods)
		if err != nil {
			return f, err
		}

		f.HeapMB = contender.HeapMB() - before
		change := func(i int) error {
			n := i * 7919 % (services * pods) // visits every pod before repeating one
			return t.SetPod(podOf(n/pods, contender.TrackedPod{Number: n, Ready: i/(services*pods)%2 == 1}))
		}

		const many = 10 * changes // each is short
		written := t.Stats().SliceWrites

		f.ChangeUS, err = medianCallMicros(many, change)
		if err != nil {
			return f, err
		}

		f.Writes = float64(t.Stats().SliceWrites-written) / many
		f.Bytes, err = watchedBytes(ctx, t, func(i int) error { return change(many + i) })
		return f, err
	}
}

// watchedBytes returns the size of the update that a watcher receives for one change.
func watchedBytes(ctx context.Context, t *service.Tracker, change func(i int) error) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	sum, seen := 0, -1 // changes; -1: the snapshot is not over
	for ev, err := range t.Slices(ctx) {
		if err != nil {
			return 0, err
		}
		if seen < 0 && ev.Op != clusterparts.Synced {
			continue
		}

		if seen >= 0 {
			text, err := json.Marshal(ev.Value)
			if err != nil {
				return 0, err
			}

			var slice discovery.EndpointSlice
			if err := json.Unmarshal(text, &slice); err != nil {
				return 0, err
			}

			for i := range slice.Endpoints {
				slice.Endpoints[i].Zone = nil // an Endpoints object has no zones
			}

			sum += slice.Size()
		}

		seen++
		if seen == changes {
			return float64(sum) / changes, nil
		}

		if err := change(seen); err != nil {
			return 0, err
		}
	}

	return 0, errors.New("the watch ended")
}

func newTracker(services, pods int) (*service.Tracker, error) {
	t, err := service.NewTracker(service.TrackerConfig{})
	if err != nil {
		return nil, err
	}

	zone := clusterparts.Labels{clusterparts.LabelZone: "zone-1"}
	for i := range 100 {
		err = errors.Join(err, t.SetNode(clusterparts.Node{Name: contender.TrackedNode(i), Labels: zone}))
	}

	ports := []clusterparts.ServicePort{
		{Protocol: clusterparts.TCP, Port: contender.ServicePort, TargetPort: contender.ServiceTarget},
	}
	for s := range services {
		name := fmt.Sprint("s", s)
		err = errors.Join(err, t.SetService(clusterparts.Service{
			Namespace: "default",
			Name:      name,
			Selector:  clusterparts.Labels{"app": name},
			VIPs:      []netip.Addr{contender.ServiceVIP(s)},
			Ports:     ports,
		}))
		for n := range pods {
			err = errors.Join(err, t.SetPod(podOf(s, contender.TrackedPod{Number: s*pods + n, Ready: true})))
		}
	}

	return t, errors.Join(err, t.Sync(0))
}

func podOf(service int, p contender.TrackedPod) clusterparts.Pod {
	return clusterparts.Pod{
		Namespace:   "default",
		Name:        fmt.Sprintf("pod-%06d", p.Number),
		Node:        contender.TrackedNode(p.Number),
		Labels:      clusterparts.Labels{"app": fmt.Sprint("s", service)},
		Addrs:       []netip.Addr{contender.TrackedPodAddr(p.Number)},
		Ready:       p.Ready,
		Terminating: p.Terminating,
	}
}

const lifePods, lifeChanges = 300, 1_000

// ourSliceWrites counts the slice writes over a random sequence of pod changes, which differs in each round.
func ourSliceWrites() func(context.Context) (contender.Tracking, error) {
	seed := uint64(0)
	return func(context.Context) (f contender.Tracking, err error) {
		seed++
		t, err := newTracker(1, lifePods)
		if err != nil {
			return f, err
		}

		written := t.Stats().SliceWrites
		for _, p := range contender.PodLife(seed, lifePods, lifeChanges) {
			pod := podOf(0, p)
			if p.Gone {
				err = errors.Join(err, t.DeletePod(pod.Key()))
			} else {
				err = errors.Join(err, t.SetPod(pod))
			}
		}

		f.Writes = float64(t.Stats().SliceWrites - written)
		return f, err
	}
}

func peerSliceWrites() func(context.Context) (contender.Tracking, error) {
	seed := 0
	return func(ctx context.Context) (contender.Tracking, error) {
		seed++
		f, err := runWork(ctx, peerPath("kube"), "life", strconv.Itoa(seed), strconv.Itoa(lifePods),
			strconv.Itoa(lifeChanges))
		return f.Tracking, err
	}
}
