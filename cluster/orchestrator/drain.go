package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	moveDataUsage   = "first move the node's claims, with their data, to other nodes"
	deletePodsUsage = "go on although that deletes pods that nothing would replace"
	// deletePodsAdvice follows an error that names pods that nothing would replace, and precedes the flag.
	deletePodsAdvice = "To delete those pods, with all their files outside claims"
)

type drainFlags struct {
	mover.DrainOptions
	moveData bool
	force    bool
}

func defineDrainFlags(flags *flag.FlagSet) any {
	f := new(drainFlags)
	flags.BoolVar(&f.moveData, "move-data", false, moveDataUsage)
	flags.BoolVar(&f.force, "force", false, deletePodsUsage)
	defineNotEmpty(flags, "to", "with -move-data, the `node` that gets the claims", func(name string) { f.To = name })
	return f
}

func (f *drainFlags) Validate() error {
	if f.To != "" && !f.moveData {
		return errors.New("-to needs -move-data")
	}
	return nil
}

func drainNode(ctx context.Context, call *Call, n *Node) error {
	name, flags := call.Args[0], call.Flags.(*drainFlags)
	if _, err := n.Nodes.Get(ctx, name); err != nil {
		return n.nameNodeInError(name, err)
	}

	if !flags.force {
		if err := n.checkMayDrain(ctx, name, flags.moveData); err != nil {
			return err
		}
	}

	if err := n.printScratchPods(ctx, call, name, false); err != nil {
		return err
	}

	describeWait := func(ctx context.Context) string { return n.describeDrain(ctx, name) }
	err := n.whileReporting(ctx, call, describeWait, func() error {
		if flags.moveData {
			return mover.Drain(ctx, n.Node, name, flags.DrainOptions)
		}
		return n.Drain(ctx, name)
	})

	if err != nil {
		return err
	}

	text := name + " is drained."
	if left := n.listClaimsOn(ctx, name); len(left) > 0 && !flags.moveData {
		text += " It still has the claims " + strings.Join(left, ", ") + ", whose pods wait; -move-data moves them."
	}
	if loss, _ := errors.AsType[*cluster.LossError](n.CheckLoss(ctx, name)); loss != nil && len(loss.PodFiles) > 0 {
		text += " It still has the only copy of the files of the ended pods " + strings.Join(loss.PodFiles, ", ") + "."
	}

	return call.printf("%s\n", text)
}

// printScratchPods comes before a drain, since the drain goes on if the command is interrupted.
func (n *Node) printScratchPods(ctx context.Context, call *Call, node string, isLeaving bool) error {
	pods, err := n.Internals().ListScratchPods(ctx, node, isLeaving)
	if err != nil {
		return fmt.Errorf("looking for the pods of %s: %w", node, err)
	}
	if len(pods) == 0 {
		return nil
	}

	return call.printf("Draining %s deletes the emptyDir and ephemeral volumes of the pods %s.\n",
		node, strings.Join(pods, ", "))
}

func (n *Node) describeDrain(ctx context.Context, node string) string {
	text, _ := n.Internals().DescribeDrain(ctx, node) // the drain itself reports an error
	return text
}

// adviseForce never lets -force take the place of -move-data, which would leave the claims behind.
func adviseForce(movesData bool) string {
	if movesData {
		return "add -force to -move-data"
	}
	return "use -force"
}

// checkMayDrain refuses, as kubectl drain does, to delete pods that nothing would replace. All else that CheckLoss
// names outlasts a drain.
func (n *Node) checkMayDrain(ctx context.Context, name string, movesData bool) error {
	err := n.CheckLoss(ctx, name)
	loss, isLoss := errors.AsType[*cluster.LossError](err)
	if !isLoss {
		return err
	}
	if len(loss.Unreplaced) == 0 {
		return nil
	}

	return fmt.Errorf("%s is not drained: nothing would replace the pods %s. %s, %s",
		name, strings.Join(loss.Unreplaced, ", "), deletePodsAdvice, adviseForce(movesData))
}

// listClaimsOn is only for a hint, so it returns what it could read.
func (n *Node) listClaimsOn(ctx context.Context, node string) (keys []string) {
	for row, err := range n.Claims.All(ctx) {
		if err == nil && row.Value.PodUID == "" && n.nodeOfClaim(ctx, row.Value) == node {
			keys = append(keys, row.Key)
		}
	}
	return keys
}

func uncordonNode(ctx context.Context, call *Call, n *Node) error {
	if err := n.Uncordon(ctx, call.Args[0]); err != nil {
		return n.nameNodeInError(call.Args[0], err)
	}
	return nil
}

// nameNodeInError keeps the store's key out of the error for a mistyped name.
func (n *Node) nameNodeInError(name string, err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf(`node %q: not found; "%s status" lists the nodes`, name, n.program.Name)
	}
	return fmt.Errorf("node %q: %w", name, err)
}
