package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// probeTimeout is how long the node of a ready pod may take to answer.
const probeTimeout = 2 * time.Second

var errUnfitNode = errors.New("the pod's node is cordoned, or does not answer")

// taker obtains the pod of one sandbox, and remembers the nodes that it has tried.
type taker struct {
	*Service
	opts     workload.TakeOptions
	answered []string
}

// obtainPodTx takes a ready pod from a pool. For a snapshot's image, or if no pod is ready, it makes one like them.
// After errUnfitNode, another transaction gets another node.
func (t *taker) obtainPodTx(ctx context.Context, tx *raftstore.Tx, pool, image string) (workload.Pod, error) {
	template, err := t.templateTx(tx, pool)
	if err != nil {
		return workload.Pod{}, err
	}

	if image != "" {
		template.Image = image
		return t.makePodTx(tx, pool, template)
	}

	// During an update, the pool also has pods of an earlier template.
	t.opts.Selector, err = clusterparts.NewSelector(template.Labels)
	if err != nil {
		return workload.Pod{}, fmt.Errorf("selecting the pods of pool %s: %w", pool, err)
	}

	pod, err := t.node.Sets.TakeTx(tx, poolKey(pool), t.opts)
	if errors.Is(err, workload.ErrNoPod) {
		return t.makePodTx(tx, pool, template)
	} else if err != nil {
		return workload.Pod{}, err
	}

	if err := t.checkCordonTx(tx, pod.Status.Node); err != nil {
		return workload.Pod{}, err
	}

	return pod, t.probeNode(ctx, pod)
}

// checkCordonTx is needed since a take only prefers the other nodes. A sandbox could hold up the drain for a day.
func (t *taker) checkCordonTx(tx *raftstore.Tx, name string) error {
	row, err := t.node.Nodes.GetTx(tx, name)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading node %s: %w", name, err)
	}

	if node := row.Value; node.Cordoned || node.Status.Cordoned || node.IsDraining() {
		t.opts.AvoidNodes = append(t.opts.AvoidNodes, name)
		return errUnfitNode
	}

	return nil
}

// probeNode is needed since a pod counts as ready until the cluster misses its node. The take is not committed yet, so
// nobody can have put work into a pod that is passed over.
func (t *taker) probeNode(ctx context.Context, pod workload.Pod) error {
	node := pod.Status.Node
	if slices.Contains(t.answered, node) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	if _, err := t.node.Session(pod.Key()).Commands(ctx); err != nil {
		t.opts.AvoidNodes = append(t.opts.AvoidNodes, node)
		return errUnfitNode
	}

	t.answered = append(t.answered, node)
	return nil
}

func (t *taker) makePodTx(tx *raftstore.Tx, pool string, pod workload.Pod) (workload.Pod, error) {
	pod.Namespace, pod.Name = namespace, pool+"-"+randomName()
	pod.Owner = t.opts.Owner
	pod.Protected = t.opts.Protected
	pod.Expires = time.Now().Add(t.opts.TTL)
	pod.SaveAtExpiry = t.opts.SaveAtExpiry

	if unfit := t.opts.AvoidNodes; len(unfit) > 0 {
		others := []clusterparts.Requirement{
			{Key: clusterparts.LabelHostname, Operator: clusterparts.OpNotIn, Values: unfit},
		}
		pod.PreferNodes = []scheduler.PreferredNodes{{Weight: 100, Term: scheduler.NodeTerm{Labels: others}}}
	}

	return pod, t.node.Pods.PutTx(tx, pod.Key(), pod)
}
