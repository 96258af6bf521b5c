package main

import (
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// scenario prepares a State of a size, and returns the work that is measured.
type scenario func(size int) (work func())

var scenarios = map[string]scenario{
	"place-apart":        placeApps(apart),
	"place-prefer-apart": placeApps(preferApart),
	"load-volumes":       loadVolumes,
	"wait-apart":         comeAndGo(apart, ""),
	"wait-spread":        comeAndGo(spread, ""),
	"wait-preempting":    comeAndGo(spread, scheduler.PreemptLower),
	"provision":          provision,
	"rebalance-spread":   moveApps(spread, (*scheduler.State).Rebalance),
	"rebalance-apart":    moveApps(apart, (*scheduler.State).Rebalance),
	"consolidate":        moveApps(spread, (*scheduler.State).Consolidate),
}

// constraint constrains a pod against the pods of its app.
type constraint func(p *scheduler.Pod, app *clusterparts.Selector)

func spread(p *scheduler.Pod, app *clusterparts.Selector) {
	p.Spread = []scheduler.Spread{{Selector: app, TopologyKey: clusterparts.LabelZone, MaxSkew: 1}}
}

func apart(p *scheduler.Pod, app *clusterparts.Selector) {
	p.PodAntiAffinity = []scheduler.PodTerm{{Selector: app, TopologyKey: clusterparts.LabelHostname}}
}

func preferApart(p *scheduler.Pod, app *clusterparts.Selector) {
	term := scheduler.PodTerm{Selector: app, TopologyKey: clusterparts.LabelHostname}
	p.PreferPods = []scheduler.PreferredPods{{Weight: -100, Term: term}}
}

func numbered(prefix string, i int) string { return fmt.Sprintf("%s%07d", prefix, i) }

func newNode(i int) scheduler.Node {
	return scheduler.Node{
		Name:        numbered("n", i),
		Labels:      clusterparts.Labels{clusterparts.LabelZone: numbered("z", i%3)},
		Allocatable: scheduler.Resources{"cpu": 4000},
	}
}

func newState(nodes int) *scheduler.State {
	s := must(scheduler.New(scheduler.Config{}))
	for i := range nodes {
		check(s.SetNode(newNode(i)))
	}
	return s
}

func newPod(name string, cpu int64) scheduler.Pod {
	return scheduler.Pod{Namespace: "a", Name: name, Requests: scheduler.Resources{"cpu": cpu}}
}

// newReplica returns pod i of apps that have so many replicas each.
func newReplica(i, replicas int, cpu int64, constrain constraint) scheduler.Pod {
	p := newPod(numbered("p", i), cpu)
	p.Labels = clusterparts.Labels{"app": numbered("app", i/replicas)}
	constrain(&p, must(clusterparts.NewSelector(p.Labels)))
	return p
}

func placePod(s *scheduler.State, p scheduler.Pod) {
	check(s.SetPod(p))
	plan := s.Plan([]scheduler.PodRef{p.Ref()}, scheduler.PlanOptions{})
	dropped := must(s.Commit(plan))
	expect("placements", len(plan.Bind)-len(dropped), 1)
}

// placeApps places apps of four, pod by pod, on as many nodes.
func placeApps(constrain constraint) scenario {
	return func(apps int) func() {
		s := newState(apps)
		return func() {
			for i := range 4 * apps {
				placePod(s, newReplica(i, 4, 500, constrain))
			}
		}
	}
}

// loadVolumes sets running pods, and then a claim and a volume for each.
func loadVolumes(pods int) func() {
	s := newState(pods / 10)
	return func() {
		for i := range pods {
			p := newPod(numbered("p", i), 100)
			p.Node, p.Claims = numbered("n", i/10), []string{numbered("c", i)}
			check(s.SetPod(p))
		}

		for i := range pods {
			claim := scheduler.Claim{Namespace: "a", Name: numbered("c", i), Volume: numbered("v", i)}
			check(s.SetClaim(claim))
			check(s.SetVolume(scheduler.Volume{Name: claim.Volume, Claim: claim.Key()}))
		}
	}
}

// comeAndGo places and deletes a pod 100 times, while pods in apps of four wait for room on 500 nodes.
func comeAndGo(constrain constraint, preempt scheduler.Preemption) scenario {
	return func(waiting int) func() {
		s, queue := newState(500), must(scheduler.NewQueue(scheduler.QueueConfig{}))
		for i := range 500 {
			placePod(s, newPod(numbered("full", i), 4000))
		}

		for i := range waiting {
			p := newReplica(i, 4, 1000, constrain)
			check(s.SetPod(p))
			queue.Add(p.Ref(), p.Priority, false)
		}

		queue.Event(s.Changed())
		now, unplaced := time.Now(), s.Plan(nil, scheduler.PlanOptions{Preempt: preempt}).Unplaced
		for ref, ok := queue.Next(now); ok; ref, ok = queue.Next(now) {
			queue.Failed(ref, unplaced[ref], now)
		}

		return func() {
			visitor := newPod("visitor", 0)
			for range 100 {
				placePod(s, visitor)
				queue.Event(s.Changed())
				check(s.DeletePod(visitor.Key()))
				queue.Event(s.Changed())
			}
			expect("woken pods", int(queue.Woken()), 0)
		}
	}
}

// provision finds nodes in three zones for pods in apps of ten.
func provision(pods int) func() {
	s := newState(0)
	for i := range pods {
		check(s.SetPod(newReplica(i, 10, 1000, spread)))
	}

	var shapes []scheduler.Shape
	for zone := range 3 {
		shapes = append(shapes, scheduler.Shape{Node: newNode(zone), Price: 1})
	}
	return func() { expect("unplaced pods", len(must(s.PlanProvision(shapes, nil)).Unplaced), 0) }
}

// moveApps asks for moves on half-full nodes that run eight pods each, in apps of eight.
func moveApps(constrain constraint, move func(*scheduler.State, scheduler.MoveOptions) scheduler.Moves) scenario {
	return func(nodes int) func() {
		s := newState(nodes)
		for i := range 8 * nodes {
			p := newReplica(i, 8, 250, constrain)
			p.Node = numbered("n", i%nodes)
			check(s.SetPod(p))
		}
		return func() { move(s, scheduler.MoveOptions{}) }
	}
}
