package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

const statusTimeout = 10 * time.Second

// mostImageTolerance is what the registry's three copies give. Seven voters could take more failures.
const mostImageTolerance = 2

// printStatus fails unless the node is ready, so scripts can wait with it.
func printStatus(ctx context.Context, call *Call, n *Node) error {
	stats := n.Stats()
	if !stats.Ready {
		if store := stats.Store; store != nil && store.Voters > 0 && store.Waiting != "" {
			return fmt.Errorf("%s is not ready: %w", n.Name(), n.noMajorityError(store.Waiting))
		}
		return fmt.Errorf("%s is not ready: %s. %s", n.Name(), stats.Waiting, n.program.suggestDoctor())
	}

	if n.IsWorker() {
		if stats.Worker.Server == "" {
			return fmt.Errorf("%s has no connection to a server. %s", n.Name(), n.program.suggestDoctor())
		}
		return call.printf("Worker %s is connected to %s; %d of its %d pods are ready.\n%s",
			n.Name(), stats.Worker.Server, stats.ReadyPods, stats.LocalPods, n.program.describeOwnConditions(stats))
	}

	if err := n.checkMajority(ctx); err != nil {
		return err
	}

	quorum, err := checkQuorum(ctx, n)
	if err != nil {
		return err
	}

	images, err := checkImages(ctx, n)
	if err != nil {
		return err
	}

	admission, err := checkAdmission(ctx, n)
	if err != nil {
		return err
	}

	if err := printNodes(ctx, call, n, stats.Leader, quorum); err != nil {
		return err
	}

	return call.printf("\nVoting servers: %d. Pods: %d, of which %d are on this node.\n%s%s%s%s",
		cmp.Or(len(quorum.Voters), stats.Store.Voters), stats.Pods, stats.LocalPods,
		describeTolerance(quorum, images), n.program.describeBrokenImages(images), describeBackups(stats), admission)
}

func (p *program) suggestDoctor() string {
	return fmt.Sprintf(`"%s doctor" checks this machine.`, p.Name)
}

// needsDoctor is true for the node conditions whose cause is on a machine.
func needsDoctor(condition string) bool {
	return condition == state.HostMisconfigured || condition == state.PodsUnreachable
}

func (p *program) describeOwnConditions(stats cluster.Stats) string {
	present := slices.DeleteFunc(slices.Sorted(maps.Keys(stats.Troubles)), func(name string) bool {
		return !stats.Troubles[name]
	})

	switch {
	case len(present) == 0:
		return ""
	case slices.ContainsFunc(present, needsDoctor):
		return fmt.Sprintf("Its conditions: %s. %s\n", strings.Join(present, ", "), p.suggestDoctor())
	}

	return fmt.Sprintf("Its conditions: %s.\n", strings.Join(present, ", "))
}

// checkQuorum returns an unknown view while the leader runs an older version.
func checkQuorum(ctx context.Context, n *Node) (raftstore.Quorum, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	quorum, err := n.Store.CheckQuorum(ctx)
	// compat: v0.3.0
	if errors.Is(err, raftstore.ErrVersion) {
		return raftstore.Quorum{}, nil
	}

	return quorum, err
}

func checkImages(ctx context.Context, n *Node) (registry.Redundancy, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	return n.Registry.CheckCopies(ctx)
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
	if len(images.Unavailable) > 0 {
		text += fmt.Sprintf("No running server has all of the image %s. Bring its server back, %s.\n",
			formatFirstName(images.Unavailable), cure)
	}
	if len(images.Damaged) > 0 {
		text += fmt.Sprintf("The store has a damaged record of the image %s. If that lasts two minutes, %s.\n",
			formatFirstName(images.Damaged), cure)
	}

	return text
}

func describeBackups(stats cluster.Stats) string {
	backups, isScheduled := stats.Addons[backup.AddonName].(backup.Stats)
	switch {
	case !isScheduled:
		return ""
	case backups.Failure != "":
		return "Scheduled backups fail: " + backups.Failure + "\n"
	case backups.Last == nil:
		return "This server has no backup yet.\n"
	}

	return "Last backup: " + backups.LastFile + "\n"
}

// describeVote returns "" for a healthy voter, and if the view is unknown.
func describeVote(q raftstore.Quorum, server string) string {
	switch {
	case len(q.Voters) == 0, slices.Contains(q.Voters, raftstore.Voter{Name: server, Healthy: true}):
		return ""
	case slices.Contains(q.Joining, server):
		return "waits for its vote"
	case slices.Contains(q.Voters, raftstore.Voter{Name: server}):
		return "unhealthy voter"
	}

	return "no vote"
}

func printNodes(ctx context.Context, call *Call, n *Node, leader string, quorum raftstore.Quorum) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	table := newTable(call.Stdout)
	fmt.Fprintln(table, "NODE\tROLE\tSTATE\tADDRESS\tNOTES")

	var toCheck []string
	serverAt := map[netip.AddrPort]string{}
	for row, err := range n.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the nodes, which takes a majority of the servers: %w", err)
		}

		status := row.Value.Status
		if status.State == "" { // it has not joined yet
			continue
		}

		role, notes := "server", n.program.listNotes(row.Value, leader)
		if status.Worker {
			role = "worker"
		} else if vote := describeVote(quorum, row.Key); vote != "" {
			notes = slices.Insert(notes, 0, vote)
		}

		if !status.Worker && status.State.HasLease() {
			if other, isTaken := serverAt[status.Addr]; isTaken {
				notes = append(notes, "has the address of "+other+": check the setting advertise on both")
			}
			serverAt[status.Addr] = row.Key
		}

		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n",
			row.Key, role, status.State, status.Addr.Addr(), strings.Join(notes, "; "))
		if slices.ContainsFunc(slices.Collect(maps.Keys(status.Warnings)), needsDoctor) {
			toCheck = append(toCheck, row.Key)
		}
	}

	if len(toCheck) > 0 {
		fmt.Fprintf(table, "\nRun \"%s doctor\" on %s, and on the nodes that a note names. It prints the cure.\n",
			n.program.Name, strings.Join(toCheck, ", "))
	}

	return table.Flush()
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
