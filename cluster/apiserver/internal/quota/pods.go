package quota

import (
	"context"
	"encoding/json"
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Pods are too many to be listed for each count. So the counter keeps a tally for each namespace whose quota limits
// pods, and reads only the rows that have changed. Pods with the same spec share their usage.

// PodStates reads what a quota needs of a pod.
type PodStates func(kube.Reader, kube.Name) (podview.State, bool)

// podTally has the pods of one namespace.
type podTally struct {
	pods    map[string]talliedPod // by name
	classes map[classKey]*podClass
	// changes grows whenever the sum may have changed.
	changes uint64
	isUsed  bool // in the present pass
}

type talliedPod struct {
	version raftstore.Revision
	class   classKey
}

type classKey struct {
	spec       uint64 // its hash
	isFinished bool
}

type podClass struct {
	usage usage
	pods  int64
}

var specSeed = maphash.MakeSeed()

// update reads one pod again.
func (t *podTally) update(r kube.Reader, name kube.Name, readState PodStates) {
	before, wasCounted := t.pods[name.Name]
	state, exists := readState(r, name)
	isSame := wasCounted && exists && before.version == state.Version && before.class.isFinished == state.Finished
	if isSame || !wasCounted && !exists {
		return
	}

	t.changes++
	if exists {
		t.pods[strings.Clone(name.Name)] = talliedPod{state.Version, t.addToClass(state)}
	} else {
		delete(t.pods, name.Name)
	}

	if wasCounted {
		class := t.classes[before.class]
		class.pods--
		if class.pods == 0 {
			delete(t.classes, before.class)
		}
	}
}

func (t *podTally) addToClass(state podview.State) classKey {
	spec := state.Spec()
	key := classKey{maphash.Bytes(specSeed, spec), state.Finished}
	if t.classes[key] == nil {
		pod := new(corev1.Pod)
		_ = json.Unmarshal(spec, &pod.Spec) // it was encoded
		if state.Finished {
			pod.Status.Phase = corev1.PodSucceeded
		}
		t.classes[key] = &podClass{usage: measurePod(pod)}
	}

	t.classes[key].pods++
	return key
}

// sumUnder returns what a quota counts of the pods.
func (t *podTally) sumUnder(quota *corev1.ResourceQuota) corev1.ResourceList {
	sum := corev1.ResourceList{}
	for _, class := range t.classes {
		for name, amount := range class.usage.under(quota).amounts {
			all := amount.DeepCopy()
			all.Mul(class.pods)
			addAmounts(sum, corev1.ResourceList{name: all})
		}
	}

	return sum
}

// followPods brings the tallies up to the revision of the replica, and drops those that the last pass has not used.
func (c *counter) followPods(ctx context.Context) error {
	for namespace, t := range c.tallies {
		if !t.isUsed {
			delete(c.tallies, namespace)
		}
		t.isUsed = false
	}

	from, until := c.followed, c.store.Revision()
	c.followed = until
	if len(c.tallies) == 0 || from == until {
		return nil
	}

	changed, err := c.listChangedPods(ctx, from, until)
	if err == nil {
		return c.updatePods(ctx, slices.Collect(maps.Keys(changed)))
	}
	if !kube.IsCompacted(err) {
		return err
	}

	// To read all pods again would take so long in a busy cluster that the next pass would miss the history too.
	for namespace := range c.tallies {
		if err := c.catchUp(ctx, namespace, from); err != nil {
			return err
		}
	}

	return nil
}

// catchUp needs no history. It compares the keys of a namespace's pods with a tally that was right at a revision.
func (c *counter) catchUp(ctx context.Context, namespace string, since raftstore.Revision) error {
	var stale []kube.Name
	gone := maps.Clone(c.tallies[namespace].pods)

	prefix := keys.Pods + namespace + "/"
	for kv, err := range c.store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
		if err != nil {
			return err
		}

		name := strings.TrimPrefix(kv.Key, prefix)
		delete(gone, name)
		if kv.Mod > since {
			stale = append(stale, kube.Name{Namespace: namespace, Name: name})
		}
	}

	for name := range gone {
		stale = append(stale, kube.Name{Namespace: namespace, Name: name})
	}

	return c.updatePods(ctx, stale)
}

// podsPerRead is small, so that the store does not compact a revision while pods are read at that revision.
const podsPerRead = 128

// updatePods reads pods again. After an error their tallies must not be used any more.
func (c *counter) updatePods(ctx context.Context, names []kube.Name) error {
	for some := range slices.Chunk(names, podsPerRead) {
		err := c.registry.Inspect(ctx, func(r kube.Reader) {
			for _, name := range some {
				c.tallies[name.Namespace].update(r, name, c.podStates)
			}
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// listChangedPods returns only the pods of the namespaces that have a tally.
func (c *counter) listChangedPods(ctx context.Context, after, until raftstore.Revision) (map[kube.Name]bool, error) {
	changed := map[kube.Name]bool{}
	for batch, err := range c.store.History(ctx, raftstore.Range{KeysOnly: true}, after+1) {
		if err != nil {
			return nil, err
		}

		for i := range batch.Changes {
			key, isPod := strings.CutPrefix(batch.Changes[i].KV.Key, keys.Pods)
			if name := kube.ParseName(key); isPod && c.tallies[name.Namespace] != nil {
				changed[name] = true
			}
		}

		if batch.Revision >= until {
			return changed, nil
		}
	}

	return nil, clusterparts.ErrWatchEnded
}

// tallyOf reads all pods of a namespace that has no tally yet.
func (c *counter) tallyOf(ctx context.Context, namespace string) (*podTally, error) {
	t := c.tallies[namespace]
	if t == nil {
		t = &podTally{pods: map[string]talliedPod{}, classes: map[classKey]*podClass{}}
		c.tallies[namespace] = t
		if err := c.catchUp(ctx, namespace, 0); err != nil {
			delete(c.tallies, namespace)
			return nil, err
		}
	}

	t.isUsed = true
	return t, nil
}
