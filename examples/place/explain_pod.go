package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts/scheduler"
)

// podExplanation is the result of explain -pod.
type podExplanation struct {
	podResult
	Nodes []nodeVerdict `json:"nodes,omitempty"`
}

type nodeVerdict struct {
	Node    string   `json:"node"`
	Refused []string `json:"refused,omitempty"`
}

// runExplainPod prints one pod's filter failures on each node.
func (c *cluster) runExplainPod(opt options, stdout io.Writer) (int, error) {
	p, ok := c.state.Pod(scheduler.ParseRef(opt.pod))
	if !ok {
		return exitUsage, fmt.Errorf("%q is not a pod in the manifests", opt.pod)
	}

	e := podExplanation{podResult: podResult{Pod: opt.pod, Node: p.Node, Unread: c.ignoredConstraints(&p)}}
	code := exitOK
	switch {
	case len(p.Gates) > 0:
		e.Why, code = "has scheduling gates: it is not placed yet", exitPending
	case p.Finished || p.Terminating:
		e.Why = "is finished or terminating: it is not placed"
	case p.Node == "":
		if err := c.judgeNodes(p.Ref(), &e); err != nil {
			return exitFailed, err
		}
		if !e.Placed {
			code = exitPending
		}
	}

	if opt.json {
		return code, json.NewEncoder(stdout).Encode(e)
	}

	return code, e.printVerdicts(stdout)
}

// judgeNodes places the pods that come before a pending one, or all others if it stays pending, and then runs its
// filters.
func (c *cluster) judgeNodes(ref scheduler.PodRef, e *podExplanation) error {
	plan := c.state.Plan(nil, scheduler.PlanOptions{})
	if i := slices.IndexFunc(plan.Bind, func(b scheduler.Placement) bool { return b.Pod == ref }); i >= 0 {
		e.Node, e.Placed, plan.Bind = plan.Bind[i].Node, true, plan.Bind[:i]
	}
	if _, err := c.state.Commit(plan); err != nil {
		return err
	}

	anyFeasible := false
	for _, n := range c.nodes {
		v := nodeVerdict{Node: n.Name}
		for _, o := range c.state.ExplainNode(ref, n.Name) {
			v.Refused = append(v.Refused, describeObjection(o, n.Allocatable))
		}
		e.Nodes, anyFeasible = append(e.Nodes, v), anyFeasible || len(v.Refused) == 0
	}

	if !e.Placed && (anyFeasible || len(c.nodes) == 0) { // the verdicts do not show a quota or a gang
		e.Why = "stays pending: " + plan.Unplaced[ref].String()
	}

	return nil
}

func describeObjection(o scheduler.Objection, allocatable scheduler.Resources) string {
	amount := func(v int64) string { return scheduler.FormatQuantity(o.Detail, v) }
	switch o.Filter {
	case scheduler.FilterCapacity:
		return fmt.Sprintf("%v: asks for %s, the node has %s", o.Refusal, amount(o.Need), amount(allocatable[o.Detail]))
	case scheduler.FilterResources:
		return fmt.Sprintf("%v: asks for %s, %s is left", o.Refusal, amount(o.Need), amount(o.Have))
	}
	return o.String()
}

func (e *podExplanation) printVerdicts(w io.Writer) error {
	out := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, v := range e.Nodes {
		switch {
		case v.Node == e.Node:
			fmt.Fprintf(out, "%s\tselected\n", v.Node)
		case len(v.Refused) == 0:
			fmt.Fprintf(out, "%s\tfeasible\n", v.Node)
		}
		for _, why := range v.Refused {
			fmt.Fprintf(out, "%s\t%s\n", v.Node, why)
		}
	}

	if e.Why != "" {
		fmt.Fprintln(out, e.Pod, e.Why)
	} else if e.Node != "" && !e.Placed {
		fmt.Fprintln(out, e.Pod, "is on", e.Node)
	}

	if len(e.Unread) > 0 {
		fmt.Fprintln(out, "ignored:", strings.Join(e.Unread, ", "))
	}

	return out.Flush()
}
