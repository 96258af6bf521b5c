package podview

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/unsupported"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (v *view) writeChange(tx *raftstore.Tx, c *kube.Change) error {
	if c.Old == nil {
		return v.createPod(tx, c)
	}

	pod := kube.As[corev1.Pod](c.New)
	s := v.readStored(kube.TxReader{Tx: tx}, c.Name)
	if c.Subresource == ResizeSubresource {
		return v.resizePod(tx, c, s, pod)
	}

	if c.Delete == nil {
		if err := v.updatePod(tx, c, s, pod); err != nil {
			return err
		}
	} else if !slices.Equal(pod.Finalizers, s.side.Metadata.Finalizers) {
		s.side.Metadata.Finalizers = pod.Finalizers
		s.side.PutTx(tx, s.row.Key)
	}

	if held := len(pod.Finalizers) > 0; held != s.Status.Held {
		if err := v.pods.HoldTx(tx, c.Name.String(), held); err != nil {
			return err
		}
	}

	if c.Delete != nil {
		if err := v.pods.DeleteWithinTx(tx, c.Name.String(), graceOf(s.Pod, c.Delete)); err != nil {
			return err
		}
	}

	if _, gone := tx.Get(s.row.Key); gone != nil {
		tx.Delete(storage.SidePrefix + s.row.Key)
	}

	return nil
}

func graceOf(p *workload.Pod, how *metav1.DeleteOptions) time.Duration {
	switch seconds := how.GracePeriodSeconds; {
	case seconds != nil && *seconds < 0:
		return time.Second
	case seconds != nil:
		return time.Duration(min(*seconds, math.MaxInt32)) * time.Second
	case p.DeleteOnEviction: // so a manifest's 0 removes it at once
		return cmp.Or(p.Status.Grace, p.GracePeriod()).Truncate(time.Second)
	}
	return cmp.Or(p.Status.Grace, p.GracePeriod())
}

// readPod gives the reader only what is the row's business. With a uid it would take the pod for another cluster's.
func readPod(tx *raftstore.Tx, pod *corev1.Pod) (workload.Pod, []string, error) {
	row, _ := tx.Get(keys.Settings) // an error of the store also fails the transaction
	meta := metav1.ObjectMeta{
		Namespace:   pod.Namespace,
		Name:        pod.Name,
		Labels:      pod.Labels,
		Annotations: pod.Annotations,
	}

	like, err := convertManifest(decodeRuntime(row), kube.Encode(&corev1.Pod{
		TypeMeta:   pod.TypeMeta,
		ObjectMeta: meta,
		Spec:       pod.Spec,
	}))

	return like.pod, like.unread, err
}

func warnOfUnread(c *kube.Change, paths []string) {
	for _, path := range paths {
		unsupported.WarnOfUnread(c, path, "has no effect in this cluster")
	}
}

// putSide leaves out what the row has.
func putSide(tx *raftstore.Tx, meta metav1.ObjectMeta, w written) {
	if meta.DeletionTimestamp != nil {
		meta.Generation-- // each read adds it
	}

	applied, isApplied := meta.Annotations[corev1.LastAppliedConfigAnnotation]
	meta.Labels = nil
	meta.Annotations = nil
	meta.DeletionTimestamp = nil

	meta.DeletionGracePeriodSeconds = nil
	if isApplied {
		meta.Annotations = map[string]string{corev1.LastAppliedConfigAnnotation: applied}
	}

	storage.Side{Metadata: meta, Rest: w.encode()}.PutTx(tx, keys.Pods+kube.NameOf(&meta).String())
}

func (v *view) updatePod(tx *raftstore.Tx, c *kube.Change, s *stored, pod *corev1.Pod) (err error) {
	old := kube.As[corev1.Pod](c.Old)

	var first shownSpec
	if s.Status.Resize != nil {
		first, _ = v.readSpec(kube.TxReader{Tx: tx}, s)
	}

	amendSpec := func(*workload.Pod) {}
	hasNewSpec := !equality.Semantic.DeepEqual(old.Spec, pod.Spec)
	if hasNewSpec {
		amendSpec, err = planAmendment(tx, c, old, pod)
		if err != nil {
			return err
		}
	}

	if s.leavesSet(&pod.ObjectMeta) {
		if err := v.pods.ReleaseFromSetTx(tx, s.Key()); err != nil {
			return err
		}
		if _, err := tx.Get(s.row.Key); errors.Is(err, raftstore.ErrNotFound) { // only its Job had kept it
			return nil
		}
		delete(pod.Labels, workload.LabelSet)
	}

	pod.OwnerReferences = s.withoutSet(pod.OwnerReferences)
	err = v.pods.AmendTx(tx, s.Key(), func(p *workload.Pod) {
		amendSpec(p)
		followOwners(p, s.side.Metadata.OwnerReferences, pod.OwnerReferences)
		p.Labels = pod.Labels
		p.Annotations = maps.Clone(pod.Annotations)
		delete(p.Annotations, corev1.LastAppliedConfigAnnotation)
	})

	if err != nil {
		return err
	}

	s.written.HasAllLabels = true
	if hasNewSpec {
		s.written.StatusOf = ""
	}

	// With its new labels a pod may leave its set, whose template then no longer gives the spec.
	if hasNewSpec || s.template != nil {
		row, err := v.pods.GetTx(tx, s.Key())
		if err != nil {
			return err
		}

		spec := pod.Spec
		if s.Status.Resize != nil {
			decodeSize(first.JSON).putInto(&spec)
		}

		s.written.Spec = showSpec(spec)
		s.written.SpecOf = hashSpec(row.Value)
		if s.Status.Node != "" {
			s.written.Spec.Node = "" // it may move
		}
	}

	if v.played != nil {
		return v.putPlayedStatus(tx, s, pod)
	}

	hasNewStatus := !equality.Semantic.DeepEqual(old.Status, pod.Status)
	if hasNewStatus {
		s.written.Status = &pod.Status
		s.written.StatusOf = markStatus(&s.Status)
		if err := v.putGateConditions(tx, s.Pod, pod.Status.Conditions); err != nil {
			return err
		}
	}

	putSide(tx, pod.ObjectMeta, s.written)
	if hasNewStatus && s.template != nil && !s.Finished() && pod.Status.Phase == corev1.PodFailed {
		return v.pods.DeleteWithinTx(tx, s.Key(), s.GracePeriod()) // so that its set replaces it
	}
	if old.Status.Phase != pod.Status.Phase {
		c.Warnings.Addf(
			"status.phase is shown as written until the pod's node next reports, and has no effect on the pod",
		)
	}

	return nil
}

// planAmendment applies only the difference of two specs, since the row may have more than they can say.
func planAmendment(tx *raftstore.Tx, c *kube.Change, old, pod *corev1.Pod) (func(*workload.Pod), error) {
	before, knownUnread, _ := readPod(tx, old) // the next has its faults too
	after, unread, err := readPod(tx, pod)
	warnOfUnread(c, slices.DeleteFunc(unread, func(path string) bool { return slices.Contains(knownUnread, path) }))

	return func(p *workload.Pod) {
		p.Image = after.Image
		if after.Deadline != before.Deadline {
			p.Deadline = after.Deadline
		}

		for _, list := range [][]workload.Container{p.Init, p.Containers} {
			for i := range list {
				wanted, _ := after.FindContainer(list[i].Name)
				list[i].Image = cmp.Or(wanted.Image, list[i].Image)
			}
		}

		p.Tolerations = amendTolerations(p.Tolerations, before.Tolerations, after.Tolerations)
		for _, added := range after.Debug {
			if _, had := before.FindContainer(added.Name); !had {
				p.Debug = append(p.Debug, added)
			}
		}

		if len(p.Gates) > 0 {
			p.Gates = after.Gates
			p.NodeSelector = after.NodeSelector
			p.NodeAffinity = after.NodeAffinity
			p.PreferNodes = after.PreferNodes
		}
	}, err
}

// amendTolerations gives a row's tolerations the seconds that the spec has changed, and appends the new ones.
func amendTolerations(stored, before, after []scheduler.Toleration) []scheduler.Toleration {
	stored = slices.Clone(stored)
	added := missingFrom(before, after)

	for _, replaced := range missingFrom(after, before) {
		differsOnlyInSeconds := func(t scheduler.Toleration) bool {
			t.Seconds = replaced.Seconds
			return t == replaced
		}

		i, j := slices.IndexFunc(stored, differsOnlyInSeconds), slices.IndexFunc(added, differsOnlyInSeconds)
		if i >= 0 && j >= 0 {
			stored[i] = added[j]
			added = slices.Delete(added, j, j+1)
		}
	}

	return append(stored, added...)
}

// missingFrom returns those of wanted that a list lacks.
func missingFrom[T any](list, wanted []T) []T {
	has := map[string]bool{}
	for _, element := range list {
		has[string(kube.Encode(element))] = true
	}
	return slices.DeleteFunc(slices.Clone(wanted), func(element T) bool { return has[string(kube.Encode(element))] })
}
