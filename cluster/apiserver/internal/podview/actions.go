package podview

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/wording"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// actions are the subresources that are only posted.
type actions struct {
	*view
	store *raftstore.Store
}

const evictedByClient = "Eviction API: evicting"

var errDryRun = errors.New("a dry run")

func (a *actions) evictPod(
	ctx context.Context, q *kube.Request, posted *kube.Object, opts kube.Options,
) (*kube.Object, error) {
	how := cmp.Or(kube.As[policyv1.Eviction](posted).DeleteOptions, &metav1.DeleteOptions{})
	opts.DryRun = opts.DryRun || len(how.DryRun) > 0
	done, err := a.actOnPod(ctx, q, opts, *cmp.Or(how.Preconditions, &metav1.Preconditions{}),
		func(tx *raftstore.Tx, p *workload.Pod) error {
			return a.pods.DisruptTx(ctx, tx, p.Key(), evictedByClient, graceOf(p, how))
		})

	var exhausted interface{ BudgetKey() string }
	switch {
	case errors.As(err, &exhausted):
		budget := kube.ParseName(exhausted.BudgetKey()).Name
		return nil, RefuseEviction("The disruption budget "+budget+" allows no further disruption", 0)
	case errors.Is(err, workload.ErrProtected):
		return nil, RefuseEviction(wording.Error(err), 0)
	case errors.Is(err, raftstore.ErrConflict): // kubectl drain gives up at any other code
		return nil, apierrors.NewTooManyRequests("Cannot evict pod while others keep changing it or its budget.", 1)
	}

	return done, err
}

func (a *actions) bindPod(
	ctx context.Context, q *kube.Request, posted *kube.Object, opts kube.Options,
) (*kube.Object, error) {
	b := kube.As[corev1.Binding](posted)
	if err := CheckBinding(q.Name, b); err != nil {
		return nil, err
	}
	if len(b.Annotations)+len(b.Labels) > 0 {
		opts.Warnings.Addf("the labels and annotations of a binding have no effect in this cluster")
	}

	return a.actOnPod(ctx, q, opts, metav1.Preconditions{UID: &b.UID, ResourceVersion: &b.ResourceVersion},
		func(tx *raftstore.Tx, p *workload.Pod) error {
			var node state.NodeInfo
			switch row, _ := tx.Get(keys.Nodes + b.Target.Name); {
			case p.Status.Node != "":
				return a.newConflict(q, "it is already assigned to node %q", p.Status.Node)
			case isGoing(p) || len(p.Gates) > 0:
				return a.newConflict(q, "it is being deleted, or has schedulingGates")
			case json.Unmarshal(row.Value, &node) != nil || !node.Status.RunsPods || !node.Status.State.HasLease():
				return a.newConflict(q, "node %.80q is not up, or runs no pods", b.Target.Name)
			case p.Image != "" && node.Status.RefusesImages && hasHadImageNodes(tx):
				return a.newConflict(q, "it has an image, and node %.80q runs no images", b.Target.Name)
			}

			to := scheduler.Placement{Pod: scheduler.ParseRef(p.Key()), Node: node.Name}
			if err := a.pods.BindTx(tx, to); err != nil { // one of its claims is missing, held or elsewhere
				return a.newConflict(q, "%s", wording.Error(err))
			}
			return nil
		})
}

func hasHadImageNodes(tx *raftstore.Tx) bool {
	_, err := tx.Get(keys.HasImageNodes) // an error of the store also fails the transaction
	return err == nil
}

func (a *actions) newConflict(q *kube.Request, format string, args ...any) error {
	return apierrors.NewConflict(a.kind.GroupResource(), q.Name, fmt.Errorf(format, args...))
}

func (a *actions) actOnPod(ctx context.Context, q *kube.Request, opts kube.Options, only metav1.Preconditions,
	act func(*raftstore.Tx, *workload.Pod) error,
) (*kube.Object, error) {
	name := kube.Name{Namespace: q.Namespace, Name: q.Name}
	_, err := a.store.Update(ctx, func(tx *raftstore.Tx) error {
		r := kube.TxReader{Tx: tx}
		e, err := a.readEntry(r, name)
		if err != nil {
			return err
		}
		if e == nil {
			return apierrors.NewNotFound(a.kind.GroupResource(), q.Name)
		}

		if err := CheckPreconditions(e.Meta, only); err != nil {
			return err
		}

		if err := act(tx, a.readStored(r, name).Pod); err != nil || !opts.DryRun {
			return err
		}

		return errDryRun
	})

	if err != nil && !errors.Is(err, errDryRun) {
		return nil, err
	}

	return Created(), nil
}
