package clusterparts_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	cp "github.com/clusterparts/clusterparts"
)

func ExampleParseSelector() {
	s, err := cp.ParseSelector("app=web,tier in (front,edge),!canary")
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Println(s)
	fmt.Println(s.Matches(cp.Labels{"app": "web", "tier": "edge"}))
	fmt.Println(s.Matches(cp.Labels{"app": "web", "tier": "edge", "canary": ""}))
	_, err = cp.ParseSelector("app in (web")
	fmt.Println(err)
	// Output:
	// app=web,!canary,tier in (edge,front)
	// true
	// false
	// Selector "app in (web": expected ',' or ')', but it ends, at byte 11
}

func ExampleNewSelector() {
	s, err := cp.NewSelector(cp.Labels{"app": "web"}, cp.Requirement{
		Key:      "tier",
		Operator: cp.OpNotIn,
		Values:   []string{"test"},
	})
	if err != nil {
		fmt.Println(err)
		return
	}

	data, err := json.Marshal(s)
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Println(s)
	fmt.Println(string(data))
	// Output:
	// app=web,tier!=test
	// {"matchLabels":{"app":"web"},"matchExpressions":[{"key":"tier","operator":"NotIn","values":["test"]}]}
}

// A component that follows two watches: nodes, and pods that refer to their node.
func ExampleFollow() {
	nodes := cp.Of(cp.Node.Key, cp.Node{Name: "n1"}, cp.Node{Name: "n2"})
	pods := cp.Of(cp.Pod.Key, cp.Pod{Namespace: "shop", Name: "web", Node: "n1"}, cp.Pod{Namespace: "shop", Name: "-"})

	ctx, cancel := context.WithCancel(context.Background())
	seen := map[string]bool{}
	err := cp.Follow(ctx,
		func(uint64) error { // both watches are synced
			fmt.Println(slices.Sorted(maps.Keys(seen)))
			cancel()
			return nil
		},
		cp.In(nodes,
			func(n cp.Node) error { seen["node "+n.Name] = true; return nil },
			func(key string) error { delete(seen, "node "+key); return nil }),
		cp.In(pods,
			func(p cp.Pod) error {
				if err := p.Validate(); err != nil {
					return err // the pod is rejected, and Follow continues
				}
				seen["pod "+p.Key()] = true
				return nil
			},
			func(key string) error { delete(seen, "pod "+key); return nil }))

	fmt.Println(err)
	// Output:
	// [node n1 node n2 pod shop/web]
	// <nil>
}

func ExampleMap() {
	pods := cp.Of(cp.Pod.Key, cp.Pod{Name: "a", Ready: true, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.7")}},
		cp.Pod{Name: "b"})
	ready := cp.Map(pods, func(p cp.Pod) (netip.Addr, bool) {
		if !p.Ready || len(p.Addrs) == 0 {
			return netip.Addr{}, false
		}
		return p.Addrs[0], true
	})

	all, err := cp.Collect(context.Background(), ready)
	fmt.Println(all, err)
	// Output:
	// map[/a:10.0.0.7] <nil>
}

func ExampleJoin() {
	pods := cp.Of(cp.Pod.Key, cp.Pod{Name: "a", Node: "n1"}, cp.Pod{Name: "b", Node: "n2"})
	nodes := cp.Of(cp.Node.Key, cp.Node{Name: "n1", Labels: cp.Labels{cp.LabelZone: "eu-1a"}})
	zones := cp.Join(pods, nodes, func(p cp.Pod) string { return p.Node }, func(_ cp.Pod, n *cp.Node) (string, bool) {
		if n == nil {
			return "unknown", true
		}
		return n.Zone(), true
	})

	all, err := cp.Collect(context.Background(), zones)
	fmt.Println(all, err)
	// Output:
	// map[/a:eu-1a /b:unknown] <nil>
}

func ExampleService_For() {
	s := cp.Service{
		Namespace: "shop", Name: "web",
		Ports:          []cp.ServicePort{{Name: "http", Port: 80}},
		ExternalPolicy: cp.PolicyLocal,
		Slices: []*cp.EndpointSlice{{
			Ports: []cp.EndpointPort{{Name: "http", Port: 8080}},
			Endpoints: []cp.Endpoint{
				{Addr: netip.MustParseAddr("10.0.1.5"), Node: "n1", Ready: true, Serving: true},
				{Addr: netip.MustParseAddr("10.0.2.5"), Node: "n2", Ready: true, Serving: true},
			},
		}},
	}

	for _, from := range []cp.Origin{cp.ToVIP, cp.FromOutside} {
		use, none := s.For("http", false, "n1", "", from)
		fmt.Print(none)
		for _, t := range use {
			fmt.Print(" ", netip.AddrPortFrom(t.Addr, t.Port))
		}
		fmt.Println()
	}

	_, none := s.For("http", false, "n3", "", cp.FromOutside)
	fmt.Println(none)
	// Output:
	// Serve 10.0.1.5:8080 10.0.2.5:8080
	// Serve 10.0.1.5:8080
	// Drop
}

func ExampleService_UnmarshalJSON() {
	var s cp.Service
	err := json.Unmarshal([]byte(`{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
		"spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetport": 8080}, {"name": "dns", "port": "53"}]}}`), &s)
	fmt.Println(err)
	var fe *cp.FieldError
	fmt.Println(errors.As(err, &fe), fe.Path)
	// Output:
	// Service default/web: spec.ports[0].targetport: unknown field, perhaps targetPort
	// Service default/web: spec.ports[1].port: is the string "53", must be a whole number
	// Service default/web: spec.ports[0].name: must not be empty when there are several ports
	// true spec.ports[0].targetport
}
