package rowview

import (
	"path"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// controllerOfClaim returns the pod or the set that a claim is deleted with, or nil.
func controllerOfClaim(row raftstore.KV) *metav1.OwnerReference {
	c := decodeOrZero[workload.Claim](row.Value)
	if c.PodUID == "" {
		return statefulSetOfClaim(row)
	}

	pod := &metav1.ObjectMeta{Name: path.Base(c.Owner), UID: types.UID(c.PodUID)}
	return metav1.NewControllerRef(pod, corev1.SchemeGroupVersion.WithKind("Pod"))
}

// followPodOwner gives a new claim to the pod that controls it, if it is the claim of one of the pod's ephemeral
// volumes. A later write can only take the claim from the pod. The cluster deletes a pod's claim without admission, so
// giving it an existing claim would pass the guards on deletion.
func followPodOwner(v *view, tx *raftstore.Tx, c *kube.Change) error {
	if c.Old != nil {
		return releaseFromPod(v, tx, c)
	}

	ref := metav1.GetControllerOf(c.New)
	if ref == nil || ref.APIVersion != "v1" || ref.Kind != "Pod" {
		return nil
	}

	pod, _ := v.tables.Pods.GetTx(tx, c.Name.Namespace+"/"+ref.Name) // a missing pod has no claims
	for _, wanted := range pod.Value.EphemeralClaims() {
		if wanted.Name == c.Name.Name && wanted.PodUID == string(ref.UID) {
			return setPodOwner(v, tx, wanted.Key(), wanted.Owner, wanted.PodUID)
		}
	}

	return nil
}

func releaseFromPod(v *view, tx *raftstore.Tx, c *kube.Change) error {
	row, _ := v.tables.Claims.GetTx(tx, c.Name.String())
	isPods := func(ref metav1.OwnerReference) bool { return string(ref.UID) == row.Value.PodUID }
	isTakenAway := slices.ContainsFunc(c.Old.GetOwnerReferences(), isPods) &&
		!slices.ContainsFunc(c.New.GetOwnerReferences(), isPods)
	if row.Value.PodUID == "" || row.Value.Status.Deleting || !isTakenAway {
		return nil
	}

	return setPodOwner(v, tx, row.Key, "", "")
}

func setPodOwner(v *view, tx *raftstore.Tx, key, owner, uid string) error {
	return v.tables.Claims.UpdateTx(tx, key, func(claim *workload.Claim) error {
		claim.Owner, claim.PodUID = owner, uid
		return nil
	})
}
