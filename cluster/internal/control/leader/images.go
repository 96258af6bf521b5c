package leader

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A node that runs no images would run an image's command on its machine. In a cluster of such nodes alone, that is
// what their operator expects. Once the cluster has had a node that runs images, the others get schema.LabelNoImages,
// which pods with an image avoid. It is no taint, since a pod may tolerate all of those.

type nodeEvent = clusterparts.Event[state.NodeInfo]

// labelNoImages returns a watch of nodes with that label added where it is due. The labels come in the same revision
// as the first node that runs images.
func labelNoImages(
	store *raftstore.Store, nodes clusterparts.Watch[state.NodeInfo],
) clusterparts.Watch[state.NodeInfo] {
	return func(ctx context.Context) iter.Seq2[nodeEvent, error] {
		return func(yield func(nodeEvent, error) bool) {
			l := imageLabeler{store: store, unlabelled: map[string]state.NodeInfo{}}
			for ev, err := range nodes(ctx) {
				var events []nodeEvent
				if err == nil {
					events, err = l.convert(ctx, ev)
				}
				if err != nil {
					yield(nodeEvent{}, err)
					return
				}

				for _, ev := range events {
					if !yield(ev, nil) {
						return
					}
				}
			}
		}
	}
}

// imageLabeler is the state of one such watch.
type imageLabeler struct {
	store         *raftstore.Store
	hasImageNodes bool
	unlabelled    map[string]state.NodeInfo // until then, the nodes that refuse images
}

// convert returns the events to send for one event of the nodes.
func (l *imageLabeler) convert(ctx context.Context, ev nodeEvent) ([]nodeEvent, error) {
	var events []nodeEvent
	if !l.hasImageNodes {
		l.track(ev)

		var err error
		l.hasImageNodes, err = l.findImageNode(ctx, ev)
		if err != nil {
			return nil, err
		}
		if !l.hasImageNodes {
			return []nodeEvent{ev}, nil
		}

		for name, node := range l.unlabelled {
			events = append(events, nodeEvent{Op: clusterparts.Put, Key: name, Value: node, Revision: ev.Revision})
		}
		l.unlabelled = nil
	}

	events = append(events, ev)
	for i := range events {
		if node := &events[i].Value; node.Status.RefusesImages {
			node.Labels = node.AllLabels() // a copy
			node.Labels[schema.LabelNoImages] = "true"
		}
	}

	return events, nil
}

func (l *imageLabeler) track(ev nodeEvent) {
	switch {
	case ev.Op == clusterparts.Reset:
		clear(l.unlabelled)
	case ev.Op == clusterparts.Put && ev.Value.Status.RefusesImages:
		l.unlabelled[ev.Key] = ev.Value
	case ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete:
		delete(l.unlabelled, ev.Key)
	}
}

// findImageNode asks the store where the watch may have skipped such a node: in a snapshot, and before a deletion.
func (l *imageLabeler) findImageNode(ctx context.Context, ev nodeEvent) (bool, error) {
	if ev.Op != clusterparts.Synced && ev.Op != clusterparts.Delete {
		return ev.Value.Status.RunsImages, nil
	}
	return hasHadImageNodes(ctx, l.store)
}

func hasHadImageNodes(ctx context.Context, store *raftstore.Store) (bool, error) {
	_, err := store.Get(ctx, schema.HasImageNodes, raftstore.Local())
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return false, fmt.Errorf("reading whether a node has run images: %w", err)
	}
	return err == nil, nil
}

// The requirement of a pod with an image, and the affinity of all such pods that have none of their own.
var (
	takesImages   = []clusterparts.Requirement{{Key: schema.LabelNoImages, Operator: clusterparts.OpDoesNotExist}}
	imageAffinity = []scheduler.NodeTerm{{Labels: takesImages}}
)

// requireImageNode returns a pod's node affinity without the nodes that have schema.LabelNoImages.
func requireImageNode(affinity []scheduler.NodeTerm) []scheduler.NodeTerm {
	if len(affinity) == 0 {
		return imageAffinity
	}

	affinity = slices.Clone(affinity)
	for i, term := range affinity {
		if len(term.Labels)+len(term.Names) > 0 { // an empty term matches no node, and must stay so
			affinity[i].Labels = slices.Concat(term.Labels, takesImages)
		}
	}

	return affinity
}

// describeImageRule returns what to add to a diagnosis that may be due to requireImageNode, or "".
func (c schedulerController) describeImageRule(
	ctx context.Context, env *workload.Env, pod scheduler.PodRef, why scheduler.Diagnosis,
) string {
	row, ok := c.view.Pods.Get(pod.String())
	if !ok || row.Value.Image == "" || why.Refused[scheduler.Refusal{Filter: scheduler.FilterSelector}] == 0 {
		return ""
	}
	if applies, _ := hasHadImageNodes(ctx, env.Store); !applies { // after an error the pod only lacks this hint
		return ""
	}

	for _, node := range c.view.Nodes.All() {
		if node.Value.Status.RefusesImages {
			return `; a pod with an image needs a node that runs images, or one that waives "image" (Config.Waive)`
		}
	}

	return ""
}
