package rowview

import (
	"cmp"
	"fmt"
	"maps"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Schedulers learn a claim's node only from its PersistentVolume. A directory has no row of that kind, so its volume is
// derived from the claim's row. It thus exists for the claims of all releases, and follows a claim that moves.
// A retained directory gets a row of the same name when its claim is deleted.

// hasDerivedVolume is true for a claim that has a directory, is promised its storage, or needs none.
func hasDerivedVolume(c workload.Claim) bool {
	return c.Status.Volume == "" && (c.Status.Node != "" || c.Status.New || c.Shared)
}

// addDirectories adds the derived volumes to the view of the volumes' rows.
func addDirectories(v *view) {
	t := v.t
	rows := *t.View
	claimPrefixes := []string{keys.Claims, storage.SidePrefix + keys.Claims}
	claimsOf := storage.NamesBelow(claimPrefixes...)

	t.View.Prefixes = append(t.View.Prefixes, claimPrefixes...)
	t.View.Names = func(r kube.Reader, key string) []kube.Name {
		if claims := claimsOf(r, key); len(claims) > 0 {
			return []kube.Name{{Name: keys.DirectoryVolume(claims[0].String())}}
		}
		return rows.Names(r, key)
	}

	t.View.Read = func(r kube.Reader, name kube.Name) (*kube.Entry, error) {
		if claim := findDerivingClaim(r, name); claim != "" {
			return readDirectory(t, r, claim)
		}
		return rows.Read(r, name)
	}

	t.View.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if claim := findDerivingClaim(kube.TxReader{Tx: tx}, c.Name); claim != "" {
			return v.writeDirectory(tx, c, claim)
		}
		return rows.Write(tx, c)
	}
}

// findDerivingClaim returns the key of the claim that a volume would be derived from, or "".
func findDerivingClaim(r kube.Reader, volume kube.Name) string {
	claim := keys.ClaimOfDirectory(volume.Name)
	if claim == "" {
		return ""
	}
	if _, hasRow := r.Get(keys.Volumes + volume.Name); hasRow {
		return ""
	}
	return claim
}

// writeDirectory takes a change of the reclaim policy into the claim's row, which has no place for any other.
func (v *view) writeDirectory(tx *raftstore.Tx, c *kube.Change, claimKey string) error {
	if c.Old == nil || c.Delete != nil || c.Remove {
		return c.Forbid("it shows the storage of the claim %s, and is created and deleted with that claim", claimKey)
	}

	before, after := kube.As[corev1.PersistentVolume](c.Old), kube.As[corev1.PersistentVolume](c.New)
	policy := after.Spec.PersistentVolumeReclaimPolicy
	if !equality.Semantic.DeepEqual(fixedPartOf(*before), fixedPartOf(*after)) {
		return c.Forbid("it shows the storage of the claim %s, and only its reclaim policy can change", claimKey)
	}
	if policy == before.Spec.PersistentVolumeReclaimPolicy {
		return nil
	}

	return v.tables.Claims.SetReclaimPolicyTx(tx, claimKey, workload.ReclaimPolicy(policy))
}

func fixedPartOf(v corev1.PersistentVolume) corev1.PersistentVolume {
	meta := metav1.ObjectMeta{
		Labels:          v.Labels,
		Annotations:     maps.Clone(v.Annotations),
		Finalizers:      v.Finalizers,
		OwnerReferences: v.OwnerReferences,
	}
	delete(meta.Annotations, lastApplied)

	v.Spec.PersistentVolumeReclaimPolicy = ""
	return corev1.PersistentVolume{ObjectMeta: meta, Spec: v.Spec, Status: v.Status}
}

func readDirectory(t *kube.Type, r kube.Reader, claimKey string) (*kube.Entry, error) {
	row, _ := r.Get(keys.Claims + claimKey)
	c := decodeOrZero[workload.Claim](row.Value)
	if !hasDerivedVolume(c) {
		return nil, nil
	}

	name := keys.DirectoryVolume(claimKey)
	claim := storage.ReadSide(r, row, kube.ParseName(claimKey))
	spec := specOfVolume(&workload.PersistentVolume{
		Class:           strings.TrimPrefix(cmp.Or(c.Class, c.Status.Class), workload.NoClass),
		Size:            max(c.Size, 1),
		Modes:           c.Modes,
		DeleteWithClaim: !c.Shared && c.Status.ReclaimPolicy != workload.ReclaimRetain,
		Node:            c.Status.Node,
		Driver:          workload.DirectoryDriver,
		Handle:          name,
	})
	spec.ClaimRef = referToClaim(claimKey)
	spec.ClaimRef.UID = claim.Metadata.UID

	o := kube.From(&corev1.PersistentVolume{
		Spec:   spec,
		Status: corev1.PersistentVolumeStatus{Phase: corev1.VolumeBound},
	})
	o.SetGroupVersionKind(t.GroupVersionKind)
	if _, err := t.Normalize(o); err != nil {
		return nil, fmt.Errorf("deriving the volume of claim %s: %w", claimKey, err)
	}

	meta := &metav1.ObjectMeta{
		Name:              name,
		UID:               kube.UID(row.Key, row.Create, "volume"),
		CreationTimestamp: claim.Metadata.CreationTimestamp,
		Annotations:       map[string]string{provisionedBy: workload.DirectoryDriver},
		Finalizers:        []string{volumeProtection},
	}
	e := kube.NewEntry(meta, max(row.Mod, claim.Revision), kube.Encode(kube.Without(o, "metadata")))
	e.Derived = true
	return e, nil
}

// keepDirectoryName lets a client replace a claim by the manifest that the claim was made from.
func keepDirectoryName(c *kube.Change) {
	name := kube.Field[string](c.Old, "spec", "volumeName")
	if name == keys.DirectoryVolume(c.Name.String()) && kube.Field[string](c.New, "spec", "volumeName") == "" {
		kube.SetField(c.New, name, "spec", "volumeName")
	}
}
