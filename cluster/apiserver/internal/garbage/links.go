// Package garbage deletes the objects whose owners are gone, and the side rows whose rows are. The pods and jobs of
// sets are package workload's to collect.
package garbage

import (
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

var links = storage.Links

// KeepLink is admission in the transaction.
func KeepLink(tx *raftstore.Tx, c *kube.Change) error {
	owners := c.New.GetOwnerReferences()
	var former []metav1.OwnerReference
	policy := policyOf(c.New)

	hadPolicy := false
	if c.Old != nil {
		former = c.Old.GetOwnerReferences()
		hadPolicy = policyOf(c.Old) != ""
	}

	if c.Planned != 0 {
		owners = slices.DeleteFunc(owners, isController)
	}
	if len(owners)+len(former) == 0 && policy == "" && !hadPolicy {
		return nil
	}

	name := storage.NameLink(c.Type.GroupResource(), c.Name)
	stored, err := links.Read(kube.TxReader{Tx: tx}, name)
	if err != nil {
		return err
	}
	if stored == nil && reflect.DeepEqual(owners, former) {
		// They came by Apply, perhaps from another cluster, or from a set.
		owners = nil
	}

	// A controller that no client has written is a set. The set may let go of the object without a write of the API.
	owners = slices.DeleteFunc(owners, func(ref metav1.OwnerReference) bool {
		isSame := func(other metav1.OwnerReference) bool { return other.UID == ref.UID }
		isLinked := stored != nil && slices.ContainsFunc(stored.Meta.OwnerReferences, isSame)
		return isController(ref) && slices.ContainsFunc(former, isSame) && !isLinked
	})

	link := &kube.Change{Name: name, New: &kube.Object{}, Remove: c.Remove || len(owners) == 0 && policy == ""}
	link.New.SetOwnerReferences(owners)
	if policy != "" {
		link.New.SetFinalizers([]string{policy})
	}

	isStored := stored != nil && reflect.DeepEqual(owners, stored.Meta.OwnerReferences) &&
		slices.Equal(link.New.GetFinalizers(), stored.Meta.Finalizers)
	if link.Remove && stored == nil || !link.Remove && isStored {
		return nil
	}

	return links.Write(tx, link)
}

func isController(ref metav1.OwnerReference) bool { return ref.Controller != nil && *ref.Controller }

// policyOf returns the finalizer by which a deleted object waits for the collector, or "".
func policyOf(o metav1.Object) string {
	for _, f := range o.GetFinalizers() {
		if (f == metav1.FinalizerOrphanDependents || f == metav1.FinalizerDeleteDependents) &&
			o.GetDeletionTimestamp() != nil {
			return f
		}
	}
	return ""
}

// targetOf returns a nil type if that is not served.
func targetOf(catalog kube.Catalog, link *kube.Entry) (*kube.Type, kube.Name) {
	plural, name, _ := strings.Cut(link.Meta.Name, "|")
	parsed := schema.ParseGroupResource(plural)
	return catalog.Find(parsed.Group, "", parsed.Resource), kube.Name{Namespace: link.Meta.Namespace, Name: name}
}
