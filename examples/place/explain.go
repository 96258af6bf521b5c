package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts/scheduler"
)

// podResult is the outcome for one pod, as -o json prints it.
type podResult struct {
	Pod    string   `json:"pod"`
	Node   string   `json:"node,omitempty"`
	Placed bool     `json:"placed"`           // by this run
	Why    string   `json:"why,omitempty"`    // why it is pending
	Unread []string `json:"unread,omitempty"` // ignored constraints
}

// runExplain places the pending pods and prints the outcome.
func (c *cluster) runExplain(opt options, stdout io.Writer) (int, error) {
	if opt.pod != "" {
		return c.runExplainPod(opt, stdout)
	}

	plan := c.state.Plan(nil, scheduler.PlanOptions{})
	if _, err := c.state.Commit(plan); err != nil {
		return exitFailed, err
	}

	code := exitOK
	var all []podResult
	for i := range c.pods {
		p := &c.pods[i]
		if p.Finished {
			continue
		}

		a := podResult{Pod: p.Key(), Node: p.Node, Unread: c.ignoredConstraints(p)}
		if now, ok := c.state.Pod(p.Ref()); ok && p.Node == "" && now.Node != "" {
			a.Node, a.Placed = now.Node, true
			p.Node = now.Node
		}

		if why, unplaced := plan.Unplaced[p.Ref()]; unplaced {
			a.Why, code = why.String(), exitPending
		} else if p.Node == "" && len(p.Gates) > 0 {
			a.Why, code = "has scheduling gates: "+strings.Join(p.Gates, ", "), exitPending
		}

		all = append(all, a)
	}

	if opt.json {
		return code, printJSONLines(stdout, all)
	}

	return code, c.printPlacements(stdout, all)
}

func (c *cluster) printPlacements(stdout io.Writer, all []podResult) error {
	out := tabwriter.NewWriter(stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(out, "POD\tNODE\t")
	for _, a := range all {
		_, nodeExists := c.positions["Node "+a.Node]
		switch {
		case a.Placed:
			fmt.Fprintf(out, "%s\t%s\tplaced", a.Pod, a.Node)
		case a.Node != "" && !nodeExists:
			fmt.Fprintf(out, "%s\t%s\tnode not found", a.Pod, a.Node)
		case a.Node != "":
			fmt.Fprintf(out, "%s\t%s\talready bound", a.Pod, a.Node)
		case a.Why == "":
			fmt.Fprintf(out, "%s\t-\tterminating", a.Pod)
		default:
			fmt.Fprintf(out, "%s\t-\t%s", a.Pod, a.Why)
		}

		if len(a.Unread) > 0 {
			fmt.Fprintf(out, "; ignored: %s", strings.Join(a.Unread, ", "))
		}

		fmt.Fprintln(out)
	}

	fmt.Fprintln(out)
	c.printNodeUsage(out)
	return out.Flush()
}

// printNodeUsage prints each node's requested and allocatable resources.
func (c *cluster) printNodeUsage(out io.Writer) {
	names := []string{"cpu", "memory"}
	used := map[string]scheduler.Resources{}
	for _, n := range c.nodes {
		used[n.Name] = scheduler.Resources{}
		for r := range n.Allocatable {
			if !slices.Contains(names, r) {
				names = append(names, r)
			}
		}
	}

	for _, p := range c.pods {
		if u := used[p.Node]; u != nil && !p.Finished {
			u[scheduler.ResourcePods]++
			for r, v := range p.Requests {
				u[r] += v
			}
		}
	}

	slices.Sort(names)
	fmt.Fprintf(out, "NODE\t%s\n", strings.ToUpper(strings.Join(names, "\t")))
	for _, n := range c.nodes {
		fmt.Fprint(out, n.Name)
		for _, r := range names {
			has := scheduler.FormatQuantity(r, n.Allocatable[r])
			if _, limited := n.Allocatable[r]; !limited && r == scheduler.ResourcePods {
				has = "no limit"
			}
			fmt.Fprintf(out, "\t%s of %s", scheduler.FormatQuantity(r, used[n.Name][r]), has)
		}
		fmt.Fprintln(out)
	}
}
