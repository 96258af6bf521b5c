package orchestrator

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// mostImageTolerance is what the registry's three copies give. Seven voters could take more failures.
const mostImageTolerance = 2

// writeStatusText leaves out the report's failure, which is the command's error.
func (p *program) writeStatusText(w io.Writer, r *statusReport) error {
	out := newTable(w)
	if worker := r.stats.Worker; worker != nil && r.failure == nil {
		fmt.Fprintf(out, "Worker %s is connected to %s; %d of its %d pods are ready.\n",
			r.Node, worker.Server, r.stats.ReadyPods, r.LocalPods)
	}

	if len(r.Nodes) > 0 {
		p.writeNodes(out, r)
	} else {
		p.writeOwnConditions(out, r.stats.TroubleReasons)
	}

	for _, remark := range r.remarks {
		fmt.Fprintln(out, p.reword(remark))
	}

	return out.Flush()
}

func (p *program) writeNodes(table io.Writer, r *statusReport) {
	fmt.Fprintln(table, "NODE\tROLE\tSTATE\tADDRESS\tNOTES")
	for _, n := range r.Nodes {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", n.Name, n.Role, n.State, n.Address, strings.Join(n.notes, "; "))
	}

	var toCheck []string
	for _, problem := range r.Problems {
		if needsDoctor(problem.Code) {
			toCheck = append(toCheck, problem.Node)
		}
	}
	if len(toCheck) > 0 {
		fmt.Fprintf(table, "\nRun \"%s doctor\" on %s, and on the nodes that a note names. It prints the cure.\n",
			p.Name, strings.Join(slices.Compact(toCheck), ", "))
	}

	fmt.Fprintf(table, "\nVoting servers: %d. Pods: %d, of which %d are on this node.\n", r.Voters, r.Pods, r.LocalPods)
}

func (p *program) writeOwnConditions(w io.Writer, reasons map[string]string) {
	names := slices.Sorted(maps.Keys(reasons))
	if len(names) == 0 {
		return
	}

	heading := "Its conditions: " + strings.Join(names, ", ") + "."
	if slices.ContainsFunc(names, needsDoctor) {
		heading += " " + p.suggestDoctor()
	}

	fmt.Fprintln(w, heading)
	for _, name := range names {
		fmt.Fprintf(w, "  %q\n", name+": "+p.reword(reasons[name]))
	}
}

func (p *program) suggestDoctor() string {
	return fmt.Sprintf(`"%s doctor" checks this machine.`, p.Name)
}

// needsDoctor is true for the node conditions whose cause is on a machine.
func needsDoctor(condition string) bool {
	return condition == state.HostMisconfigured || condition == state.PodsUnreachable
}

// describeTolerance says how many servers may fail while the cluster keeps its majority and its images.
func describeTolerance(q raftstore.Quorum, images registry.Redundancy) string {
	var verdict string
	switch tolerance := min(q.FailureTolerance(), images.FailureTolerance); tolerance {
	case 0:
		verdict = "No server may fail now."
	case 1:
		verdict = "1 server may fail."
	default:
		verdict = fmt.Sprintf("%d servers may fail.", tolerance)
	}

	if images.FailureTolerance < min(q.FailureTolerance(), mostImageTolerance) {
		verdict += fmt.Sprintf(" Too few servers have a copy of the image %s. "+
			"Wait for the copies; if none come, check the servers' disks.", formatFirstName(images.FewestCopies))
	}

	return strings.TrimSpace(verdict+" "+q.Advice()) + "\n"
}

func (p *program) describeBrokenImages(images registry.Redundancy) (text string) {
	cure := fmt.Sprintf(`push the image again, or run "%s image remove NAME"`, p.Name)

	var pushed, saves []string
	for _, name := range images.Unavailable {
		if strings.HasPrefix(name, registry.Host+"/"+schema.SavedPods) {
			saves = append(saves, name)
		} else {
			pushed = append(pushed, name)
		}
	}

	if len(pushed) > 0 {
		text += fmt.Sprintf("No running server has all of the image %s. Bring its server back, %s.\n",
			formatFirstName(pushed), cure)
	}
	if len(saves) > 0 {
		text += fmt.Sprintf("No running server has all of the image %s, the only copy of a saved pod's files. "+
			`Bring its server back, or delete the pod that "%s image list" names. `+
			"Keep a pod that runs: its node has its files, and its next save ends this warning.\n",
			formatFirstName(saves), p.Name)
	}
	if len(images.Damaged) > 0 {
		text += fmt.Sprintf("The store has a damaged record of the image %s. If that lasts two minutes, %s.\n",
			formatFirstName(images.Damaged), cure)
	}

	return text
}

// describeAwaited returns "" unless some nodes have yet to rejoin after a restore.
func (p *program) describeAwaited(nodes []string) string {
	if len(nodes) == 0 {
		return ""
	}

	return fmt.Sprintf("These nodes are not back since the restore or recovery: %s. They may have newer files, "+
		`so no saved pod starts. Bring each back, or run "%s forget NODE" if it is gone for good.`,
		strings.Join(nodes, ", "), p.Name)
}

// describeVote returns "" for a healthy voter, and if the view is unknown.
func describeVote(q raftstore.Quorum, server string) string {
	switch findVote(q, server) {
	case voteJoining:
		return "waits for its vote"
	case voteUnhealthy:
		if causes := listCauses(q, server); len(causes) > 0 {
			return fmt.Sprint("unhealthy voter ", causes)
		}
		return "unhealthy voter"
	case voteNone:
		return "no vote"
	}

	return ""
}

func (p *program) listNotes(info cluster.NodeInfo, leader string) (notes []string) {
	if info.Name == leader {
		notes = append(notes, "leader")
	}

	if info.IsDraining() {
		notes = append(notes, "draining")
	} else if info.Cordoned {
		notes = append(notes, "cordoned")
	}

	// Quoted, since a worker's words must not steer the terminal.
	for _, conditions := range []map[string]string{info.Status.Conditions, info.Status.Warnings} {
		for _, name := range slices.Sorted(maps.Keys(conditions)) {
			notes = append(notes, fmt.Sprintf("%q", name+": "+p.reword(conditions[name])))
		}
	}

	if info.Status.Message != "" {
		notes = append(notes, fmt.Sprintf("%q", p.reword(info.Status.Message)))
	}

	return notes
}
