package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	kubeNodes = 5_000
	kubeBatch = 256 // pods that ours plans at once; kube-scheduler takes them one by one
	kubeTurn  = time.Second
)

// Scheduling decisions only, without an API server. By default kube-scheduler considers 10 % of 5,000 nodes; ours
// always considers all.
var schedulerRows = []row{
	kubeRow("identical pods", "identical", 0, 1000),
	kubeRow("identical pods; kube-scheduler looks at all nodes too", "identical", 100, 1000),
	kubeRow("pods of 100 shapes", "shapes", 0, 200),
	kubeRow("pods that all differ", "different", 0, 150),
	kubeRow("pods of 100 apps, spread over zones", "spread", 0, 200),
	kubeRow("pods of 100 apps, each apart by host", "apart", 0, 200),
	kubeRow("pods of 100 shapes by node affinity and taints", "affine", 0, 200),
	kubeRow("pods of 1,000 classes of all these; with each tenth a node changes and a pod ends", "mixed", 0, 250),
}

func kubeRow(work, kind string, percent int, least float64) row {
	return row{
		area:   "scheduler",
		work:   "5,000 nodes: " + work,
		unit:   "pods/s",
		peer:   "kube-scheduler 1.37.0",
		target: ratioAtLeast(least),
		ours:   func(context.Context) (float64, error) { return placeFor(kind, kubeTurn/2) },
		theirs: func(ctx context.Context) (_ float64, err error) {
			t, err := startWorker(ctx, peerPath("kube"), "place", kind, strconv.Itoa(percent), kubeTurn.String())
			if err != nil {
				return 0, err
			}
			defer func() { err = errors.Join(err, t.close()) }()
			return t.runTurn()
		},
	}
}

// placeFor schedules pods for d and returns pods per second. Creating the pods is not timed; cluster changes are.
func placeFor(kind string, d time.Duration) (float64, error) {
	s, err := scheduler.New(scheduler.Config{})
	if err != nil {
		return 0, err
	}

	for i := range kubeNodes {
		err = errors.Join(err, s.SetNode(kubeNode(i, 0)))
	}

	if err != nil {
		return 0, err
	}

	r, placed, next := rand.New(rand.NewSource(1)), []scheduler.PodRef(nil), 0
	turn := func(least int, d time.Duration) (float64, error) {
		done, took := 0, time.Duration(0)
		for ; took < d || done < least; done += kubeBatch {
			refs := make([]scheduler.PodRef, kubeBatch)
			for i := range refs {
				p := kubePod(contender.PlacePodOf(kind, next+i))
				refs[i], err = p.Ref(), errors.Join(err, s.SetPod(p))
			}

			from := time.Now()
			for i := 0; i < kubeBatch && kind == "mixed" && len(placed) > 0; i += 10 {
				n, p := r.Intn(kubeNodes), r.Intn(len(placed))
				err = errors.Join(err, s.SetNode(kubeNode(n, next+i)), s.DeletePod(placed[p].String()))
				placed[p] = placed[len(placed)-1]
				placed = placed[:len(placed)-1]
			}

			plan := s.Plan(refs, scheduler.PlanOptions{})
			dropped, commitErr := s.Commit(plan)
			took += time.Since(from)
			if err = errors.Join(err, commitErr); err != nil || len(dropped)+len(plan.Unplaced) > 0 {
				return 0, fmt.Errorf("%d dropped, %d not placed: %w", len(dropped), len(plan.Unplaced), err)
			}

			next, placed = next+kubeBatch, append(placed, refs...)
			for ; len(placed) > 50_000; placed = placed[1:] {
				err = errors.Join(err, s.DeletePod(placed[0].String()))
			}
		}

		return float64(done) / took.Seconds(), nil
	}

	if _, err := turn(4_000, 0); err != nil { // so that each class has been seen
		return 0, err
	}

	return turn(0, d)
}

func kubeNode(i, version int) scheduler.Node {
	n := contender.PlaceNodeOf(i)
	node := scheduler.Node{
		Name:        n.Name,
		Allocatable: scheduler.Resources{"cpu": n.CPU, "memory": n.Memory, "pods": 110},
		Labels: clusterparts.Labels{
			clusterparts.LabelHostname: n.Name,
			clusterparts.LabelZone:     n.Zone,
			"disk":                     n.Disk,
			"version":                  strconv.Itoa(version),
		},
	}
	if n.Taint {
		node.Taints = []scheduler.Taint{{Key: "dedicated", Value: "x", Effect: scheduler.NoSchedule}}
	}

	return node
}

func kubePod(p contender.PlacePod) scheduler.Pod {
	pod := scheduler.Pod{
		Namespace: "default",
		Name:      p.Name,
		Labels:    clusterparts.Labels{"app": p.App},
		Requests:  scheduler.Resources{"cpu": p.CPU, "memory": p.Memory},
	}

	same, err := clusterparts.NewSelector(pod.Labels)
	if err != nil {
		panic(err) // the generated objects are valid
	}
	if p.Disk != "" {
		pod.NodeAffinity = []scheduler.NodeTerm{
			{Labels: []clusterparts.Requirement{{Key: "disk", Operator: clusterparts.OpIn, Values: []string{p.Disk}}}},
		}
	}

	if p.Tolerates {
		pod.Tolerations = []scheduler.Toleration{{Key: "dedicated", Operator: scheduler.OpExists}}
	}
	if p.Spread {
		pod.Spread = []scheduler.Spread{{MaxSkew: 5, TopologyKey: clusterparts.LabelZone, Selector: same}}
	}
	if p.Apart {
		pod.PodAntiAffinity = []scheduler.PodTerm{{Selector: same, TopologyKey: clusterparts.LabelHostname}}
	}

	return pod
}
