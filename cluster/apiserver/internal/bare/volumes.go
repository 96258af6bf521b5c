package bare

import (
	"cmp"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// StoreVolumes gives stored volumes and claims their first status.
func StoreVolumes(types kube.Catalog) {
	addPreparation(types.Kind("", "PersistentVolume"), prepareVolume)
	addPreparation(types.Kind("", "PersistentVolumeClaim"), prepareClaim)
}

func prepareVolume(_ *kube.Change, old, volume *corev1.PersistentVolume) {
	s := &volume.Status
	s.Phase = cmp.Or(s.Phase, corev1.VolumePending)

	before := cmp.Or(old, &corev1.PersistentVolume{}).Status
	s.LastPhaseTransitionTime = cmp.Or(s.LastPhaseTransitionTime, before.LastPhaseTransitionTime)
	if s.Phase != before.Phase && s.LastPhaseTransitionTime.Equal(before.LastPhaseTransitionTime) {
		s.LastPhaseTransitionTime = new(metav1.Now())
	}
}

func prepareClaim(_ *kube.Change, _, claim *corev1.PersistentVolumeClaim) {
	claim.Status.Phase = cmp.Or(claim.Status.Phase, corev1.ClaimPending)

	// Each of the two fields for the source stands for the other.
	s := &claim.Spec
	source, ref := s.DataSource, s.DataSourceRef
	switch {
	case source != nil && ref == nil && !isCloneOrSnapshot(source):
		s.DataSource = nil
	case source != nil && ref == nil:
		s.DataSourceRef = &corev1.TypedObjectReference{APIGroup: source.APIGroup, Kind: source.Kind, Name: source.Name}
	case source == nil && ref != nil && ref.Namespace == nil:
		s.DataSource = &corev1.TypedLocalObjectReference{APIGroup: ref.APIGroup, Kind: ref.Kind, Name: ref.Name}
	}
}

// isCloneOrSnapshot reports whether dataSource may name a source by itself. Kubernetes drops any other source.
func isCloneOrSnapshot(source *corev1.TypedLocalObjectReference) bool {
	group := *cmp.Or(source.APIGroup, new(""))
	return group == "" && source.Kind == "PersistentVolumeClaim" ||
		group == "snapshot.storage.k8s.io" && source.Kind == "VolumeSnapshot"
}
