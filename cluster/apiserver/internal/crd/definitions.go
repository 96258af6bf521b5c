// Package crd turns CustomResourceDefinitions into types.
package crd

import (
	"context"
	"fmt"
	"slices"

	"k8s.io/apiextensions-apiserver/pkg/apihelpers"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/managedfields"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/webhook"
	"github.com/clusterparts/clusterparts/raftstore"
)

type (
	definition = apiextensionsv1.CustomResourceDefinition
	version    = apiextensionsv1.CustomResourceDefinitionVersion
)

// Definitions serves those of a cluster.
type Definitions struct {
	Registry *registry.Registry
	Client   *webhook.Client
	Rules    rules.Engine // may be nil
	// Fixed returns the types that need no definition.
	Fixed     func() kube.Catalog
	Structure func(*kube.Type) (managedfields.TypeConverter, error)
	// ConvertsManagers gives each type its Versions.
	ConvertsManagers bool

	own    *kube.Type              // CustomResourceDefinition itself
	served map[string]kube.Catalog // by specID; only buildCatalog uses it
}

// Install completes the type of definitions, and gives the Registry its Catalog.
func (d *Definitions) Install() {
	t := d.Fixed().Kind(apiextensionsv1.GroupName, "CustomResourceDefinition")
	t.Prepare = prepareDefinition
	t.Validate = d.validateDefinition

	t.NeedsVersion = true
	write := t.View.Write
	t.View.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if err := claimNames(tx, c); err != nil {
			return err
		}
		return write(tx, c)
	}

	d.own = t
	d.Registry.Catalog = storage.Memoize(d.Registry.Store, d.buildCatalog, t.View)
}

// specID does not count the generation that a deletion adds, so the watches see the objects go.
func specID(meta *metav1.ObjectMeta) string {
	if meta.DeletionTimestamp != nil {
		return fmt.Sprint(meta.UID, "/", meta.Generation-1)
	}
	return fmt.Sprint(meta.UID, "/", meta.Generation)
}

// buildCatalog keeps the types of unchanged definitions, since a watch ends with its type.
func (d *Definitions) buildCatalog(ctx context.Context) (kube.Catalog, error) {
	entries, err := d.Registry.List(ctx, d.own.View, "")
	if err != nil {
		return nil, err
	}

	catalog := slices.Clone(d.Fixed())
	served := map[string]kube.Catalog{}
	for _, e := range entries {
		versions, isKnown := d.served[specID(e.Meta)]
		if !isKnown {
			if def := kube.Typed[definition](e); d.findRival(def) == nil {
				versions = d.newTypes(def)
			}
		}
		catalog = append(catalog, versions...)
		served[specID(e.Meta)] = versions
	}

	d.served = served
	return catalog, nil
}

// prepareDefinition establishes it at once: its names are claimed in the same transaction, and each server builds its
// types on demand.
func prepareDefinition(c *kube.Change) {
	def := kube.As[definition](c.New)
	setCondition := func(kind apiextensionsv1.CustomResourceDefinitionConditionType, reason, message string) {
		apihelpers.SetCRDCondition(def, apiextensionsv1.CustomResourceDefinitionCondition{
			Type:    kind,
			Status:  apiextensionsv1.ConditionTrue,
			Reason:  reason,
			Message: message,
		})
	}

	def.Status.AcceptedNames = def.Spec.Names
	setCondition(apiextensionsv1.NamesAccepted, "NoConflicts", "no conflicts found")
	setCondition(apiextensionsv1.Established, "InitialNamesAccepted", "the initial names have been accepted")
	if stored, err := apihelpers.GetCRDStorageVersion(def); err == nil && !apihelpers.IsStoredVersion(def, stored) {
		def.Status.StoredVersions = append(def.Status.StoredVersions, stored)
	}

	if c.Delete != nil && c.Old.GetDeletionTimestamp() == nil {
		setCondition(apiextensionsv1.Terminating, "InstanceDeletionInProgress", "its objects are being deleted")
		c.New.SetFinalizers(append(withoutCleanup(def.Finalizers), apiextensionsv1.CustomResourceCleanupFinalizer))
	}

	c.New.Object["status"] = kube.From(&def.Status).Object
}
