package leader

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	// defaultToleration is what Kubernetes adds to a pod without a toleration of taintUnreachable.
	defaultToleration = 300 * time.Second
	forever           = time.Duration(math.MaxInt64)
)

// LabelMachineGroup is behind machines.LabelGroup.
const LabelMachineGroup = "clusterparts.github.io/machine-group"

// taintUnreachable is in no row. It applies to a node from when that is Down, unless evictions are paused.
var taintUnreachable = scheduler.Taint{Key: "node.kubernetes.io/unreachable", Effect: scheduler.NoExecute}

// toleratedFor returns how long a pod tolerates a taint. As in Kubernetes, the first matching toleration decides.
func toleratedFor(p *workload.Pod, taint scheduler.Taint) (_ time.Duration, isStated bool) {
	i := slices.IndexFunc(p.Tolerations, func(t scheduler.Toleration) bool { return t.Tolerates(taint) })
	if i < 0 {
		return 0, false
	}

	seconds := p.Tolerations[i].Seconds
	if seconds == nil {
		return forever, true
	}
	return time.Duration(min(max(*seconds, 0), 1<<32)) * time.Second, true
}

// silentNode decides how long the pods of a node without a lease stay there. It serves one reconciliation, and is safe
// for concurrent use.
type silentNode struct {
	*state.NodeInfo
	store   *raftstore.Store
	claims  *table.Cache[workload.Claim]
	volumes *table.Cache[workload.PersistentVolume]
	nodes   *table.Cache[state.NodeInfo]
}

func (r *nodeReconciler) newSilentNode(node *state.NodeInfo) silentNode {
	return silentNode{node, r.env.Store, r.view.Claims, r.view.Volumes, r.view.Nodes}
}

// gracePeriod returns for how long after the node went Down a pod is not evicted.
func (n silentNode) gracePeriod(ctx context.Context, p *workload.Pod) (time.Duration, error) {
	grace, isStated := toleratedFor(p, taintUnreachable)
	if !isStated {
		applies, err := n.getsDefaultToleration(ctx, p)
		if !applies {
			return 0, err
		}
		grace = defaultToleration
	}

	// The scheduler evicts only from nodes that have a lease.
	for _, taint := range slices.Concat(n.Taints, n.Status.Taints) {
		if taint.Effect == scheduler.NoExecute && taint.Key != taintUnreachable.Key {
			limit, _ := toleratedFor(p, taint)
			grace = min(grace, limit)
		}
	}

	return grace, nil
}

// getsDefaultToleration is true of a bare pod from a manifest, and of a manifest's pod that no other node can run.
// Evicting the latter early would gain no failover.
func (n silentNode) getsDefaultToleration(ctx context.Context, p *workload.Pod) (bool, error) {
	if p.Origin.Kind != "" {
		isOfManifest := strings.HasPrefix(p.Owner, workload.Prefix+"manifests/")
		return isOfManifest && !n.hasAlternativeFor(p), nil
	}
	return podorigin.IsBareManifest(ctx, n.store, p)
}

// hasAlternativeFor reports whether another node may get the pod. It ignores free capacity, which preemption or an
// autoscaler may provide once the pod is pending.
func (n silentNode) hasAlternativeFor(p *workload.Pod) bool {
	if slices.ContainsFunc(p.Claims, func(name string) bool { return n.hasOnlyCopyOf(p.Namespace + "/" + name) }) {
		return false
	}
	if n.AllLabels()[LabelMachineGroup] != "" { // its group makes another for a pending pod
		return true
	}

	// The first node usually does, and a copy of all for each lost one would cost the square of a large cluster's size.
	for _, node := range table.Scan(n.nodes) {
		if node.Status.RunsPods && node.Status.State.HasLease() && admitsPod(&node, p) {
			return true
		}
	}
	return false
}

// hasOnlyCopyOf is false for an ephemeral claim, which moves with its pod.
func (n silentNode) hasOnlyCopyOf(claimKey string) bool {
	claim, _ := n.claims.Get(claimKey)
	volume, _ := n.volumes.Get(claim.Value.Status.Volume)
	return claim.Value.PodUID == "" && (claim.Value.Status.Node == n.Name || volume.Value.OnlyNode() == n.Name)
}

// admitsPod checks the labels and taints that a node has been given. Conditions and cordons pass.
func admitsPod(node *state.NodeInfo, p *workload.Pod) bool {
	labels := node.AllLabels()
	for key, value := range p.NodeSelector {
		if actual, has := labels[key]; !has || actual != value {
			return false
		}
	}

	for _, taint := range slices.Concat(node.Taints, node.Status.Taints) {
		if _, isTolerated := toleratedFor(p, taint); !isTolerated && taint.Effect != scheduler.PreferNoSchedule {
			return false
		}
	}

	return len(p.NodeAffinity) == 0 || slices.ContainsFunc(p.NodeAffinity, func(term scheduler.NodeTerm) bool {
		return term.Matches(node.Name, labels)
	})
}

// describeGrace returns the message of a pod that stays for its grace period.
func describeGrace(node string, grace time.Duration) string {
	if grace == forever {
		return "node " + node + " is unreachable, which the pod tolerates without a time limit"
	}
	return fmt.Sprintf("node %s is unreachable, which the pod tolerates for %d s", node, grace/time.Second)
}
