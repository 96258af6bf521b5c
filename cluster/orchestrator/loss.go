package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The library's Forget and Revoke shut a worker out whatever data it has, since they are the answer to a theft. An
// operator's slip is more likely than a theft, so the commands look first, as "leave" does.

// checkMayForget refuses a running worker that has data, because "leave" could still move the data.
func (n *Node) checkMayForget(ctx context.Context, node cluster.NodeInfo) error {
	if !node.Status.Worker || node.Status.State != cluster.Up {
		return nil
	}

	err := n.CheckLoss(ctx, node.Name)
	loss, isLoss := errors.AsType[*cluster.LossError](err)
	if !isLoss {
		return err
	}
	if !hasData(loss) { // Forget looks at the pods
		return nil
	}

	advice := n.program.adviseToLeave(loss)
	if len(loss.PodFiles) == 0 { // for those, Forget refuses a node that is Down too
		advice += " or, if its machine has just failed, repeat this when it is Down"
	}

	return fmt.Errorf("%w. %s. To forget it all the same, use -force", onlyData(loss), advice)
}

func (p *program) adviseToLeave(loss *cluster.LossError) string {
	leave := fmt.Sprintf(`"%s leave -move-data" on %s`, p.Name, loss.Node)
	if len(loss.PodFiles) > 0 {
		return p.adviseOnPodFiles(loss.Node) + ". Then run " + leave
	}
	if len(loss.Unreplaced) > 0 {
		return "Copy the files that you need out of those pods, and delete the pods. Then run " + leave
	}
	return "Run " + leave
}

// adviseOnPodFiles returns a sentence without its end. No built-in command saves a pod.
func (p *program) adviseOnPodFiles(node string) string {
	i := slices.IndexFunc(p.Commands, func(c Command) bool { return c.SavesPods })
	if i < 0 {
		return "Copy the files that you need out of those pods, and delete the pods"
	}
	return fmt.Sprintf(`Save those pods with "%s %s %s" on a server, or delete them`, p.Name, p.Commands[i].Name, node)
}

// checkMayRevoke refuses the key of a node that has data, or pods that no other node would replace.
func (n *Node) checkMayRevoke(ctx context.Context, id string) error {
	all, err := n.Credentials.List(ctx)
	if err != nil {
		return err
	}

	i := slices.IndexFunc(all, func(c state.Credential) bool { return c.ID == id && !c.Token && !c.Revoked })
	if i < 0 {
		return nil
	}
	name := all[i].Name

	row, err := n.Nodes.Get(ctx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading the row of node %s: %w", name, err)
	}

	// Revoke refuses a running server, whatever the flags.
	if status := row.Value.Status; !status.Worker && status.State.HasLease() {
		return nil
	}

	return n.checkNothingNeedsKeyOf(ctx, name)
}

func (n *Node) checkNothingNeedsKeyOf(ctx context.Context, name string) error {
	err := n.CheckLoss(ctx, name)
	loss, isLoss := errors.AsType[*cluster.LossError](err)
	if !isLoss {
		return err
	}

	advice := n.program.adviseToLeave(loss) + " to remove the node. If its key is stolen, use -force"
	if hasData(loss) {
		return fmt.Errorf("%w. %s", onlyData(loss), advice)
	}

	return fmt.Errorf("%s stays: it has the pods %.300s of StatefulSets, which no other node would replace. %s",
		name, strings.Join(loss.Pods, ", "), advice)
}

// onlyData leaves out the pods that wait for the node, since they stay with the data and so cannot run twice.
func onlyData(loss *cluster.LossError) error {
	data := *loss
	data.Pods = nil
	return &data
}

func hasData(loss *cluster.LossError) bool {
	return len(loss.Claims)+len(loss.Volumes)+len(loss.PodFiles)+len(loss.Unreplaced) > 0
}

// describeStrandedClaims is for a node that has been forgotten, and returns "" if the node had no claim.
func (n *Node) describeStrandedClaims(ctx context.Context, name string) string {
	claims := n.listClaimsOn(ctx, name)
	if len(claims) == 0 {
		return ""
	}

	return fmt.Sprintf("%s still has the claims %s. Their pods wait until %[1]s joins again with its disk, "+
		"or the claims are deleted.\n", name, strings.Join(claims, ", "))
}
