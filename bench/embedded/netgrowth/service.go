package main

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const podsPerNode = 30

var topologyMode = map[string]string{clusterparts.AnnotationTopologyMode: "Auto"}

func changeWithTopology(pods int) func(int) {
	tracker := trackPods(pods, topologyMode)
	tracker.SetZoneCapacity(map[string]int64{"z0": 1, "z1": 1, "z2": 1})
	return flipReadiness(tracker, pods)
}

func changeWhileZonesLend(pods int) func(int) {
	tracker := trackPods(pods, topologyMode)
	tracker.SetZoneCapacity(map[string]int64{"z0": 4, "z1": 1, "z2": 1})
	return flipReadiness(tracker, pods)
}

func changeBesideSuspect(pods int) func(int) {
	tracker := trackPods(pods, nil)
	tracker.SetSuspects([]string{"n3"})
	return flipReadiness(tracker, pods)
}

func changeInGateway(pods int) func(int) {
	tracker := trackPods(pods, nil)
	flip := flipReadiness(tracker, pods)

	var versions [2]clusterparts.Service
	for i := range versions {
		flip(i)
		services, err := clusterparts.Collect(context.Background(), tracker.Watch)
		check(err)
		versions[i] = services["shop/web"]
	}

	routes, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{{
		Name: "web", Backends: []gateway.Backend{{Service: "shop/web"}},
	}}})
	check(err)
	g, err := gateway.Open(gateway.Config{Routes: routes})
	check(err)
	check(g.SetService(versions[1]))

	return func(round int) { check(g.SetService(versions[round%2])) }
}

// adoptSlices restarts a tracker whose predecessor wrote a slice for each of the services of one namespace.
func adoptSlices(services int) func(int) {
	start := func(earlier map[string]clusterparts.EndpointSlice) *service.Tracker {
		tracker, err := service.NewTracker(service.TrackerConfig{})
		check(err)
		for _, slice := range earlier {
			check(tracker.SetSlice(slice))
		}

		for i := range services {
			name := fmt.Sprint("web-", i)
			check(tracker.SetService(clusterparts.Service{
				Namespace: "shop", Name: name, Selector: clusterparts.Labels{"app": name},
				Ports: []clusterparts.ServicePort{{Port: 80}},
			}))
		}

		check(tracker.Sync(0))
		return tracker
	}

	written, err := clusterparts.Collect(context.Background(), start(nil).Slices)
	check(err)
	return func(int) { start(written) }
}

// trackPods returns a tracker with one service, whose pods are spread evenly over three zones.
func trackPods(pods int, annotations map[string]string) *service.Tracker {
	tracker, err := service.NewTracker(service.TrackerConfig{})
	check(err)

	for i := range pods/podsPerNode + 1 {
		zone := clusterparts.Labels{clusterparts.LabelZone: fmt.Sprint("z", i%3)}
		check(tracker.SetNode(clusterparts.Node{Name: fmt.Sprint("n", i), Labels: zone}))
	}
	for i := range pods {
		check(tracker.SetPod(webPod(i, true)))
	}

	check(tracker.SetService(clusterparts.Service{
		Namespace: "shop", Name: "web", Annotations: annotations, Selector: clusterparts.Labels{"app": "web"},
		Ports: []clusterparts.ServicePort{{Port: 80}},
	}))
	check(tracker.Sync(0))
	return tracker
}

// flipReadiness makes a pod unready in each even round, and ready again in the next.
func flipReadiness(tracker *service.Tracker, pods int) func(int) {
	return func(round int) { check(tracker.SetPod(webPod(round/2%pods, round%2 == 1))) }
}

func webPod(i int, isReady bool) clusterparts.Pod {
	return clusterparts.Pod{
		Namespace: "shop", Name: fmt.Sprint("web-", i), Labels: clusterparts.Labels{"app": "web"},
		Node: fmt.Sprint("n", i/podsPerNode), Addrs: []netip.Addr{addrOf(i)}, Ready: isReady,
	}
}
