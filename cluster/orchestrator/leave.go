package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

func removalCommands() []Command {
	return []Command{
		{
			Name:          "drain",
			Arguments:     "NODE",
			Summary:       "move a node's pods away, and keep new pods off it",
			Flags:         defineDrainFlags,
			Serve:         drainNode,
			needsMajority: true,
		},
		{
			Name:          "uncordon",
			Arguments:     "NODE",
			Summary:       "let a drained node take pods again",
			Serve:         uncordonNode,
			needsMajority: true,
		},
		{
			Name:          "leave",
			Summary:       "move this node's pods away, and take it out of the cluster",
			Flags:         defineLeaveFlags,
			Serve:         leaveCluster,
			needsMajority: true,
			OnWorkers:     true,
		},
		{
			Name:          "forget",
			Arguments:     "NODE",
			Summary:       "remove a node that is gone for good",
			Flags:         defineForgetFlags,
			Serve:         forgetNode,
			needsMajority: true,
		},
	}
}

type leaveFlags struct {
	cluster.RemoveOptions
	moveData bool
}

func defineLeaveFlags(flags *flag.FlagSet) any {
	f := new(leaveFlags)
	flags.BoolVar(&f.moveData, "move-data", false, moveDataUsage)
	flags.BoolVar(&f.Force, "force", false,
		"leave although the node has data of volumes, kept files of pods or pods that nothing would replace, "+
			"or is the only server of workers")
	return f
}

func defineForgetFlags(flags *flag.FlagSet) any {
	opts := new(cluster.RemoveOptions)
	flags.BoolVar(&opts.Force, "force", false,
		"forget the node although it may still run pods of a StatefulSet, "+
			"or has the only copy of an image, a claim, a pod or a pod's kept files")
	return opts
}

func leaveCluster(ctx context.Context, call *Call, n *Node) error {
	if !n.leaving.TryLock() {
		return fmt.Errorf("%s is leaving already", n.Name())
	}
	defer n.leaving.Unlock()

	flags := call.Flags.(*leaveFlags)
	if err := n.printScratchPods(ctx, call, n.Name(), true); err != nil {
		return err
	}

	describeWait := func(ctx context.Context) string { return n.describeLeave(ctx, flags) }
	err := n.whileReporting(ctx, call, describeWait, func() error {
		if flags.moveData {
			return mover.Leave(ctx, n.Node, flags.RemoveOptions)
		}
		return n.LeaveWith(ctx, flags.RemoveOptions)
	})

	n.noteIfLeft()

	if loss, isLoss := errors.AsType[*cluster.LossError](err); isLoss {
		return fmt.Errorf("%w. %s", err, n.program.adviseOnLeave(flags, loss))
	}

	if errors.Is(err, cluster.ErrNodeInUse) {
		return fmt.Errorf("%w. To leave all the same, %s", err, adviseForce(flags.moveData))
	}
	if errors.Is(err, raftstore.ErrNoMajority) && !n.IsWorker() {
		return fmt.Errorf("%w. %s", err, n.Store.Quorum().Advice())
	}
	if err != nil {
		return err
	}

	n.hasLeft = true

	if flags.Force {
		return call.printf("%s has left the cluster. Any data that has not moved is still in %s.\n", n.Name(), call.Dir)
	}
	return call.printf("%s has left the cluster.\n", n.Name())
}

// noteIfLeft looks at the credentials, since a leave can remove them and still fail in a later step.
func (n *Node) noteIfLeft() {
	if n.Err() == nil || n.settings.hasCredentials() {
		return
	}

	if err := atomicfile.WriteSynced(n.settings.path(leftFile), nil); err != nil {
		n.log.Warn("the node's directory does not show that the node has left", "error", err)
	}
}

// describeLeave also speaks for the transfers of a worker, which cannot list them.
func (n *Node) describeLeave(ctx context.Context, f *leaveFlags) string {
	text := n.describeDrain(ctx, n.Name())
	if text != "" || !f.moveData || !n.IsWorker() {
		return text
	}

	// The node is cordoned while its claims move, and is drained afterwards.
	row, err := n.Nodes.Get(ctx, n.Name())
	if err != nil || !row.Value.Cordoned || row.Value.IsDraining() {
		return ""
	}

	return fmt.Sprintf(`the claims of %s are moving; "%s volume list" on a server shows what each waits for`,
		n.Name(), n.program.Name)
}

func (p *program) adviseOnLeave(f *leaveFlags, loss *cluster.LossError) string {
	var advice []string
	if len(loss.PodFiles) > 0 {
		advice = append(advice, p.adviseOnPodFiles(loss.Node))
	}
	if len(loss.AddonData) > 0 {
		advice = append(advice, "No other server takes a copy; check their disks")
	}

	force := "To leave all the same, " + adviseForce(f.moveData)
	if len(loss.Claims)+len(loss.Volumes) > 0 && !f.moveData {
		advice = append(advice, "To move the data to other nodes first, use -move-data")
		force += "; without -move-data, that leaves the data behind"
	}

	return strings.Join(append(advice, force), ". ")
}

func forgetNode(ctx context.Context, call *Call, n *Node) error {
	name, opts := call.Args[0], *call.Flags.(*cluster.RemoveOptions)

	// To Forget, a mistyped name is no error. Forget runs all the same, since a peer or a key may outlast its row.
	row, unknown := n.Nodes.Get(ctx, name)
	if unknown != nil && !errors.Is(unknown, raftstore.ErrNotFound) {
		return n.nameNodeInError(name, unknown)
	}

	if !opts.Force {
		if err := n.checkMayForget(ctx, row.Value); err != nil {
			return err
		}
	}

	hasOnlyKey := unknown != nil && n.hasValidKey(ctx, name) // as after a "leave" that was killed

	failed := n.ForgetWith(ctx, name, opts)
	if loss, isLoss := errors.AsType[*cluster.LossError](failed); isLoss {
		return fmt.Errorf("%w. %s", failed, n.program.adviseOnForget(loss))
	}

	if failed == nil && hasOnlyKey {
		return call.printf("%s was no longer among the nodes. Its key is revoked.\n", name)
	}
	if err := cmp.Or(failed, unknown); err != nil {
		return n.nameNodeInError(name, err)
	}

	return call.printf("%s", n.describeStrandedClaims(ctx, name))
}

func (n *Node) hasValidKey(ctx context.Context, name string) bool {
	all, _ := n.Credentials.List(ctx) // Forget reports an error of the store
	return slices.ContainsFunc(all, func(c state.Credential) bool { return c.Name == name && !c.Token && !c.Revoked })
}

func (p *program) adviseOnForget(loss *cluster.LossError) string {
	if len(loss.AddonData) > 0 {
		return "Bring the server back, or push the images again. If its machine is switched off for good, use -force"
	}
	if len(loss.PodFiles) > 0 {
		return p.adviseOnPodFiles(loss.Node) + ". If the machine is gone for good, use -force"
	}
	return "Drain the node first or, if its machine is switched off, use -force"
}
