// Package nodeview shows the rows of nodes as v1 Nodes.
package nodeview

import (
	"cmp"
	"context"
	"encoding/json"
	"hash/crc32"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type view struct {
	nodes     *table.Table[state.NodeInfo]
	checkLoss func(context.Context, string) error
}

// New returns the view of a table. checkLoss is cluster.Node.CheckLoss.
func New(nodes *table.Table[state.NodeInfo], checkLoss func(context.Context, string) error) *kube.View {
	v := view{nodes, checkLoss}
	prefixes := []string{nodes.Prefix(), storage.SidePrefix + nodes.Prefix()}
	return &kube.View{
		Name:     nodes.Prefix(),
		Prefixes: prefixes,
		Names:    storage.NamesBelow(prefixes...),
		Read:     v.readEntry,
		Write:    v.writeChange,
	}
}

// written is the Rest of a node's side row.
type written struct {
	Spec     corev1.NodeSpec    `json:"spec"`               // without what the row has
	Status   *corev1.NodeStatus `json:"status,omitempty"`   // of a client
	StatusOf uint32             `json:"statusOf,omitempty"` // markStatus of the row
}

func markStatus(i *state.NodeInfo) uint32 { return crc32.ChecksumIEEE(kube.Encode(i.Status)) }

type stored struct {
	info     state.NodeInfo
	side     storage.Side
	written  written
	revision raftstore.Revision
}

func (v view) readStored(r kube.Reader, name kube.Name) (s stored, found bool) {
	row, found := r.Get(v.nodes.Prefix() + name.String())
	if !found || json.Unmarshal(row.Value, &s.info) != nil {
		return stored{info: state.NodeInfo{Name: name.Name}}, false
	}
	s.side = storage.ReadSide(r, row, name)
	s.revision = max(row.Mod, s.side.Revision)
	_ = json.Unmarshal(s.side.Rest, &s.written) // most have none
	return s, true
}

// usualAnnotations say that a node caches no ConfigMap beyond its change, and does not attach volumes by itself.
var usualAnnotations = labels.Set{
	corev1.ObjectTTLAnnotationKey:                            "0",
	"volumes.kubernetes.io/controller-managed-attach-detach": "true",
}

func (v view) readEntry(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	s, found := v.readStored(r, name)
	if !found {
		return nil, nil
	}

	n := s.info.ForScheduler()

	meta := s.side.Metadata
	meta.Labels = n.Labels
	if s.info.Status.State != "" { // a machine has joined
		meta.Annotations = labels.Merge(usualAnnotations, meta.Annotations)
	}
	annotateNodeIDs(&meta, s.info.Status.CSIDrivers)
	meta.CreationTimestamp.Time = cmp.Or(meta.CreationTimestamp.Time, s.info.Status.Joined, s.info.Status.Since)

	spec := s.written.Spec
	spec.Unschedulable = n.Unschedulable
	spec.Taints = describeTaints(&s.info)
	if len(s.info.Status.Prefixes) > 0 {
		spec.PodCIDR = s.info.Status.Prefixes[0].String()
		spec.PodCIDRs = nil
	}

	for _, prefix := range s.info.Status.Prefixes {
		spec.PodCIDRs = append(spec.PodCIDRs, prefix.String())
	}

	body := map[string]any{"apiVersion": "v1", "kind": "Node", "spec": spec, "status": s.describeStatus(n)}
	return kube.NewEntry(&meta, s.revision, kube.Encode(body)), nil
}

// taintNoPods tells clients what the scheduler knows in another way.
const taintNoPods = "clusterparts.github.io/runs-no-pods"

func describeTaints(i *state.NodeInfo) (taints []corev1.Taint) {
	n := i.ForScheduler()
	for _, t := range n.Taints {
		taint := corev1.Taint{Key: t.Key, Value: t.Value, Effect: corev1.TaintEffect(t.Effect)}
		if !t.Added.IsZero() {
			taint.TimeAdded = &metav1.Time{Time: t.Added}
		}
		taints = append(taints, taint)
	}

	add := func(key string, holds bool) {
		if taint := (corev1.Taint{Key: key, Effect: corev1.TaintEffectNoSchedule}); holds && !hasTaint(taints, taint) {
			taints = append(taints, taint)
		}
	}

	add(corev1.TaintNodeUnschedulable, n.Unschedulable)
	add(taintNoPods, i.Status.State != "" && !i.Status.RunsPods)
	return taints
}

func hasTaint(taints []corev1.Taint, t corev1.Taint) bool {
	return slices.ContainsFunc(taints, func(other corev1.Taint) bool { return other.MatchTaint(&t) })
}
