package crd

import (
	"context"
	"errors"
	"slices"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// CleanUp deletes the objects of deleted definitions, and then lets these go, until ctx ends or it fails.
func (d *Definitions) CleanUp(ctx context.Context) error {
	return d.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		awaited := []*kube.View{d.own.View}
		entries, err := d.Registry.List(ctx, d.own.View, "")
		for _, e := range entries {
			if e.Meta.DeletionTimestamp != nil &&
				slices.Contains(e.Meta.Finalizers, apiextensionsv1.CustomResourceCleanupFinalizer) {
				awaited = append(awaited, storage.Whole(schema.ParseGroupResource(e.Meta.Name)))
				err = errors.Join(err, d.finishDeletion(ctx, kube.Typed[definition](e)))
			}
		}

		return awaited, err
	})
}

func (d *Definitions) finishDeletion(ctx context.Context, def *definition) error {
	if d.Fixed().Find(def.Spec.Group, "", def.Spec.Names.Plural) == nil { // otherwise the objects are not its own
		if isEmpty, err := d.deleteObjects(ctx, def); !isEmpty {
			return err
		}
	}

	_, err := d.Registry.Update(ctx, d.own, kube.Name{Name: def.Name}, kube.Options{}, func(o *kube.Object) error {
		o.SetUID(def.UID)
		o.SetFinalizers(withoutCleanup(o.GetFinalizers()))
		return nil
	})

	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}

	return err
}

// deleteObjects takes them as they are stored, since a conversion webhook is often uninstalled first.
func (d *Definitions) deleteObjects(ctx context.Context, def *definition) (isEmpty bool, _ error) {
	t := namedType(def, "")
	t.View = storage.Whole(t.GroupResource())

	entries, err := d.Registry.List(ctx, t.View, "")
	if err != nil {
		return false, err
	}

	if now, err := d.Registry.Read(ctx, d.own.View, kube.Name{Name: def.Name}); now == nil || now.Meta.UID != def.UID {
		return false, err // they may be those of its successor
	}

	return len(entries) == 0, registry.ForEach(entries, func(e *kube.Entry) (err error) {
		if e.Meta.DeletionTimestamp == nil {
			_, _, err = d.Registry.Delete(ctx, t, kube.NameOf(e.Meta), kube.Options{},
				*metav1.NewPreconditionDeleteOptions(string(e.Meta.UID)))
		}
		return err
	})
}

func withoutCleanup(finalizers []string) []string {
	return slices.DeleteFunc(finalizers, func(f string) bool {
		return f == apiextensionsv1.CustomResourceCleanupFinalizer
	})
}
