package nodeview

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (v view) writeChange(tx *raftstore.Tx, c *kube.Change) error {
	s, exists := v.readStored(kube.TxReader{Tx: tx}, c.Name)
	name, now := c.Name.Name, s.info.Status.State
	switch {
	case (c.Delete != nil || c.Remove) && now != "" && now != state.Lost:
		return c.Forbid(
			"it is %s, and may still run pods: let it leave the cluster, or stop it and tell a server to forget it",
			now,
		)
	case c.Remove:
		if err := v.checkKeepsNoFiles(c); err != nil {
			return err
		}

		tx.Delete(storage.SidePrefix + v.nodes.Prefix() + name)
		if now != "" {
			c.Warnings.Addf("node %s keeps its key, and its vote if it has one, until you tell a server to forget it",
				name)
		}
		return v.nodes.DeleteTx(tx, name)
	case !exists:
		c.Warnings.Addf("node %s runs no pods until a machine joins with that name", name)
		if err := v.nodes.PutTx(tx, name, s.info); err != nil {
			return err
		}
	}

	old := cmp.Or(kube.As[corev1.Node](c.Old), &corev1.Node{})
	node := kube.As[corev1.Node](c.New)
	if !equality.Semantic.DeepEqual(old.Status, node.Status) {
		s.written.Status = &node.Status
		s.written.StatusOf = markStatus(&s.info)
	}
	if old.Spec.PodCIDR != node.Spec.PodCIDR || !slices.Equal(old.Spec.PodCIDRs, node.Spec.PodCIDRs) {
		c.Warnings.Addf("spec.podCIDRs has no effect in this cluster: a node gets its prefixes when it joins")
	}

	// The labels and taints are in the row.
	s.written.Spec = node.Spec
	s.written.Spec.Taints = nil
	s.side.Metadata = node.ObjectMeta
	s.side.Metadata.Labels = nil
	s.side.Rest = kube.Encode(s.written)
	s.side.PutTx(tx, v.nodes.Prefix()+name)

	e := edit{old, node, c.Warnings}
	return v.nodes.UpdateTx(tx, name, func(i *state.NodeInfo) error {
		e.putLabels(i)
		e.putTaints(i)
		e.putCordon(i)
		if err := e.putResources(i, "capacity", old.Status.Capacity, node.Status.Capacity); err != nil {
			return err
		}
		return e.putResources(i, "allocatable", old.Status.Allocatable, node.Status.Allocatable)
	})
}

// checkKeepsNoFiles protects a node that is only cut off. Without its row, it would remove the files when it is back.
func (v view) checkKeepsNoFiles(c *kube.Change) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()

	err := v.checkLoss(ctx, c.Name.Name)
	loss, isLoss := errors.AsType[*state.LossError](err)
	if !isLoss {
		return err
	}
	if len(loss.PodFiles) == 0 {
		return nil
	}

	return c.Forbid("it keeps the only copy of the files of pods, such as %s: delete those pods, "+
		"or force a server to forget it", loss.PodFiles[0])
}

// edit puts the difference of two objects into the operator's part of a row.
type edit struct {
	old, node *corev1.Node
	warnings  *kube.Warnings
}

func (e edit) warnOfOwn(what string) {
	e.warnings.Addf("%s comes from the node itself, and stays", what)
}

func (e edit) putLabels(i *state.NodeInfo) {
	operators := clusterparts.Labels{}
	for key, value := range e.node.Labels {
		_, wasOperators := i.Labels[key]
		if before, had := e.old.Labels[key]; wasOperators || !had || before != value {
			operators[key] = value
		}
	}

	i.Labels = operators
	for key, value := range i.AllLabels() {
		if wanted, has := e.node.Labels[key]; wanted != value && (has || e.old.Labels != nil) {
			e.warnOfOwn("the label " + key)
		}
	}
}

func (e edit) putTaints(i *state.NodeInfo) {
	before := i.Taints
	i.Taints = nil
	for _, t := range describeTaints(i) {
		isRemoved := hasTaint(e.old.Spec.Taints, t) && !hasTaint(e.node.Spec.Taints, t)
		if isRemoved && t.Key != corev1.TaintNodeUnschedulable {
			e.warnOfOwn("the taint " + t.Key)
		}
	}

	for _, t := range e.node.Spec.Taints {
		taint := scheduler.Taint{
			Key:    t.Key,
			Value:  t.Value,
			Effect: scheduler.Effect(t.Effect),
			Added:  cmp.Or(t.TimeAdded, &metav1.Time{}).UTC(),
		}
		wasOperators := slices.ContainsFunc(before, func(o scheduler.Taint) bool {
			return o.Key == taint.Key && o.Effect == taint.Effect
		})

		wasShown := slices.ContainsFunc(e.old.Spec.Taints, func(o corev1.Taint) bool {
			return o.MatchTaint(&t) && o.Value == t.Value
		})

		if wasOperators || !wasShown && !followsFromState(t) {
			i.Taints = append(i.Taints, taint)
		}
	}
}

// followsFromState is true of the taints that a client with an outdated list must not make lasting.
func followsFromState(t corev1.Taint) bool {
	return t.Effect == corev1.TaintEffectNoSchedule && slices.Contains([]string{
		corev1.TaintNodeUnschedulable, corev1.TaintNodeNotReady, corev1.TaintNodeUnreachable,
		corev1.TaintNodeDiskPressure, corev1.TaintNodeMemoryPressure, corev1.TaintNodePIDPressure,
		"node.kubernetes.io/disk-failure", "node.kubernetes.io/address-lost",
	}, t.Key)
}

func (e edit) putCordon(i *state.NodeInfo) {
	if wanted := e.node.Spec.Unschedulable; wanted != e.old.Spec.Unschedulable {
		i.Cordoned, i.Draining = wanted, false
		if i.ForScheduler().Unschedulable != wanted {
			e.warnOfOwn("spec.unschedulable")
		}
	}
}

func (e edit) putResources(i *state.NodeInfo, member string, before, after corev1.ResourceList) error {
	if i.Resources == nil {
		i.Resources = map[string]int64{}
	}

	for name := range before {
		if _, stays := after[name]; !stays {
			delete(i.Resources, string(name))
			if i.Status.Resources[string(name)] != 0 {
				e.warnOfOwn("the resource " + string(name))
			}
		}
	}

	for name, quantity := range after {
		if was, had := before[name]; had && was.Equal(quantity) {
			continue
		}

		amount, err := scheduler.ParseQuantity(string(name), quantity.String())
		i.Resources[string(name)] = amount
		if err != nil {
			return &clusterparts.FieldError{
				Object: "Node " + i.Name,
				Path:   fmt.Sprintf("status.%s[%s]", member, name),
				Reason: err.Error(),
			}
		}
	}

	return nil
}
