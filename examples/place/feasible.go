package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/scheduler"
)

// feasibility is the result of scheduling one unbound pod as if it were the only one.
type feasibility struct {
	Pod      string             `json:"pod"`
	Feasible []string           `json:"feasible"`          // names of the feasible nodes
	Refused  map[string]refusal `json:"refused,omitempty"` // the first filter failure on each other node
	Goes     string             `json:"goes,omitempty"`    // the best feasible node
	Preempts *preemption        `json:"preempts,omitempty"`
	Waits    string             `json:"waits,omitempty"`  // why it is not scheduled at all
	Why      string             `json:"why,omitempty"`    // why it stays pending although a node is feasible
	Unread   []string           `json:"unread,omitempty"` // ignored constraints
}

func (v feasibility) String() string {
	text := fmt.Sprintf("%s: feasible on %s; ", v.Pod, cmp.Or(strings.Join(v.Feasible, ", "), "no node"))
	switch {
	case v.Goes != "":
		text += "goes to " + v.Goes
	case v.Preempts != nil:
		text += fmt.Sprintf("preempts %v on %s", v.Preempts.Victims, v.Preempts.Node)
	default:
		text += cmp.Or(v.Waits, v.Why, "stays pending")
	}

	if len(v.Unread) > 0 {
		text += "; ignored: " + strings.Join(v.Unread, ", ")
	}

	return text
}

type refusal struct {
	Plugin string `json:"plugin"` // kube-scheduler's name for the filter
	Why    string `json:"why"`
}

// preemption is the nominated node and the victims for an unschedulable pod.
type preemption struct {
	Node    string   `json:"node"`
	Victims []string `json:"victims"`
}

var plugins = map[scheduler.Filter]string{
	scheduler.FilterCordon:    "NodeUnschedulable",
	scheduler.FilterTaint:     "TaintToleration",
	scheduler.FilterSelector:  "NodeAffinity",
	scheduler.FilterPorts:     "NodePorts",
	scheduler.FilterCapacity:  "NodeResourcesFit",
	scheduler.FilterResources: "NodeResourcesFit",
	scheduler.FilterClaim:     "VolumeRestrictions",
	scheduler.FilterInUse:     "VolumeRestrictions",
	scheduler.FilterAttach:    "NodeVolumeLimits",
	scheduler.FilterVolume:    "VolumeBinding",
	scheduler.FilterZone:      "VolumeZone",
	scheduler.FilterSpread:    "PodTopologySpread",
	scheduler.FilterAffinity:  "InterPodAffinity",
	scheduler.FilterAnti:      "InterPodAffinity",
}

// runFeasible prints the result for each unbound pod.
func (c *cluster) runFeasible(opt options, stdout io.Writer) (int, error) {
	code := exitOK
	for i := range c.pods {
		p := &c.pods[i]
		if p.Node != "" || p.Finished {
			continue
		}

		v := c.checkFeasibility(p)
		if v.Goes == "" && v.Waits == "" {
			code = exitPending
		}

		if err := printResult(stdout, v, opt.json); err != nil {
			return exitFailed, err
		}
	}

	return code, nil
}

// checkFeasibility runs the filters and preemption for one unbound pod.
func (c *cluster) checkFeasibility(p *scheduler.Pod) feasibility {
	v := feasibility{Pod: p.Key(), Feasible: []string{}, Refused: map[string]refusal{}, Unread: c.ignoredConstraints(p)}
	for _, n := range c.nodes {
		if against := c.state.ExplainNode(p.Ref(), n.Name); len(against) == 0 {
			v.Feasible = append(v.Feasible, n.Name)
		} else {
			v.Refused[n.Name] = refusal{plugins[against[0].Filter], against[0].Refusal.String()}
		}
	}

	plan := c.state.Plan([]scheduler.PodRef{p.Ref()}, scheduler.PlanOptions{Preempt: scheduler.PreemptLower})
	isOwn := func(b scheduler.Placement) bool { return b.Pod == p.Ref() } // the plan covers its whole gang
	switch i := slices.IndexFunc(plan.Bind, isOwn); {
	case len(p.Gates) > 0:
		v.Waits = "scheduling gates"
	case p.Terminating:
		v.Waits = "told to end"
	case i >= 0:
		v.Goes = plan.Bind[i].Node
	case len(v.Feasible) > 0:
		v.Why = plan.Unplaced[p.Ref()].String()
	}

	if i := slices.IndexFunc(plan.Nominate, isOwn); i >= 0 {
		v.Preempts = &preemption{Node: plan.Nominate[i].Node, Victims: []string{}}
		for _, e := range plan.Evict {
			v.Preempts.Victims = append(v.Preempts.Victims, e.Pod.String())
		}
	}

	return v
}
