package workload

import "github.com/clusterparts/clusterparts/cluster/internal/base/schema"

// Kubernetes' schedulers place a pod only when its claims are bound, while most storage here is made when the pod is
// placed. If the claim's class waits for a pod, such a scheduler selects a node for the claim, and the binder makes the
// storage there. For any other claim it selects none. That claim is promised its storage: the API shows it as bound to
// a volume that all nodes reach, until the pod's placement decides.

// byAwaitedClaim is an index of the pods' cache. It has the pods that name a scheduler and have no node, by claim.
const byAwaitedClaim = "awaitedClaim"

func awaitedClaimKeysOf(p *Pod) []string {
	if p.Profile == "" || p.Status.Node != "" || !p.isActive() {
		return nil
	}
	return claimKeysOf(p)
}

// awaitsNode reports whether the cluster makes the claim's storage itself, as soon as it knows the node.
func (b binding) awaitsNode() bool {
	return b.class.driver() != "" && b.volume == "" && !b.provision && b.obstacle == ""
}

// followsSelection reports whether the storage is made now, on the claim's SelectedNode.
func (b binding) followsSelection() bool { return b.selected != "" && b.awaitsNode() }

// needsPromise reports whether the claim awaits a node that no scheduler is going to select.
func (b binding) needsPromise() bool {
	isBuiltInClass := !b.hasRow && (b.named == schema.DirectoryClass || b.named == SizedClass)
	return b.awaitsNode() && b.class.Immediate && !isBuiltInClass
}
