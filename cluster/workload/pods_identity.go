package workload

import (
	"fmt"
	"maps"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// LabelPod selects exactly one pod. Only [Pods.IdentifyTx] sets the label, and its value is opaque. Put and Update
// neither add, change nor remove the label, and a set's template must not have it.
const LabelPod = "clusterparts.github.io/pod"

// OwnerKey returns the pod's key in the store. A service, route, network policy or cluster policy with that Owner is
// deleted after the pod's row has been removed.
func (p Pod) OwnerKey() string { return podPrefix + p.Key() }

// IdentifyTx returns labels that select one pod and no other, for a service or the peer of a policy. IdentifyTx gives
// the pod [LabelPod] if the pod lacks that label, which restarts nothing. The pod keeps the label when it moves. A
// later pod with the same key does not match. Errors: raftstore.ErrNotFound, and the errors of the store.
func (t *Pods) IdentifyTx(tx *raftstore.Tx, key string) (clusterparts.Labels, error) {
	var id string
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		if p.Labels[LabelPod] == "" {
			p.Labels = withEntry(p.Labels, LabelPod, p.UID())
		}
		id = p.Labels[LabelPod]
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("workload: identifying pod %s: %w", key, err)
	}

	return clusterparts.Labels{LabelPod: id}, nil
}

// keepIdentity gives p the LabelPod of its stored version, which may be nil. Otherwise a Put would take a pod out of
// its policies, and a copy of a pod would get the original's traffic.
func (p *Pod) keepIdentity(old *Pod) {
	if old != nil && old.Labels[LabelPod] != "" {
		p.Labels = withEntry(p.Labels, LabelPod, old.Labels[LabelPod])
	} else if _, has := p.Labels[LabelPod]; has {
		p.Labels = maps.Clone(p.Labels)
		delete(p.Labels, LabelPod)
	}
}
