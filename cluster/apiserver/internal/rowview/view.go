// Package rowview shows the rows of the kinds that Apply takes, other than pods and sets, as objects. An object is the
// manifest that is kept beside its row, or else what the row says, with the metadata of its side row and with what the
// cluster has added.
package rowview

import (
	"encoding/json"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/raftstore"
)

const lastApplied = corev1.LastAppliedConfigAnnotation

// traits say how a kind differs from one whose row is its manifest. All are optional.
type traits struct {
	// fromRow is for a row without a manifest. It returns nil if that cannot be decoded. Default: the row has the form
	// of one.
	fromRow func(*reading) (*kube.Object, error)
	// isExact means that fromRow gives all of the object, normalized, so that the manifest need not be read.
	isExact bool
	// rowLacks has "labels" and "annotations" if the side row is to keep them through a write from Go.
	rowLacks []string
	// complete adds what the cluster has decided.
	complete func(*reading, *kube.Object)
	// setStatusDefaults gets the object with the status of the cluster and of its clients.
	setStatusDefaults func(object map[string]any)
	// dependsOn is the prefix of other rows that complete reads, and dependents has the objects of such a row.
	dependsOn  string
	dependents func(raftstore.KV) []kube.Name
	// controllerOf returns the controller that a row names, or nil. The side row has all other references.
	controllerOf func(raftstore.KV) *metav1.OwnerReference
	// putOwners follows the write of a row, and takes into the row what the object's references say.
	putOwners func(*view, *raftstore.Tx, *kube.Change) error
	// protection is the type's ShownFinalizer.
	protection string
	// addDerived adds objects without a row of their own to the type's view.
	addDerived func(*view)

	// reduce returns the part of an object that its row can hold, and what is left out. The side row then has the
	// whole object. reduce does not modify its argument.
	reduce func(*kube.Object) (*kube.Object, field.ErrorList)

	prepare func(*kube.Change) // before that of the type
	// beforePut and afterPut surround the write of the manifest. putStatus takes into the row a status that a client
	// has written.
	beforePut, afterPut, putStatus func(*view, *raftstore.Tx, *kube.Change) error
	// putSmall writes the row of a small object without its manifest. Reading and keeping that is a third of a
	// creation.
	putSmall func(*view, *raftstore.Tx, *kube.Change) error
	// passing has the types of a client's conditions that are dropped when the cluster's own status changes.
	passing []string
	// honoured has the fields that the tables call unread, and that the API server acts on.
	honoured []string
	// isSilent means that no unread field gets a warning.
	isSilent bool
	// takesStandIns means that the reader of the kind knows the label of kube.TryStandIns.
	takesStandIns bool

	sealsLastApplied bool
	specInSide       bool
}

type view struct {
	traits
	tables *state.Tables
	kind   state.Kind
	t      *kube.Type
}

// sideRest is the Rest of a side row.
type sideRest struct {
	Spec    json.RawMessage `json:"spec,omitempty"`
	Mutable bool            `json:"mutable,omitempty"` // the object says "immutable: false"
	Whole   json.RawMessage `json:"whole,omitempty"`   // the manifest, if the row has only a part of it
	// Status is an object with the one that a client has written, when the cluster's own had the checksum Replaces.
	Status   json.RawMessage `json:"status,omitempty"`
	Replaces uint32          `json:"replaces,omitempty"`
	// Unprotected means that the protecting finalizer has been removed from the deleted object.
	Unprotected bool `json:"unprotected,omitempty"`
}

// reading is an object that is being put together.
type reading struct {
	*view
	kube.Reader
	state.Object
	side storage.Side
	rest sideRest

	revision  raftstore.Revision
	isDerived bool
}

// Install gives the types of the catalog their views, and adds those that have no Go type. It also returns the prefixes
// of the rows.
func Install(catalog kube.Catalog, tables *state.Tables) (_ kube.Catalog, prefixes []string) {
	for _, kind := range tables.Kinds() {
		traits, isOurs := traitsOf(kind)
		if !isOurs {
			continue
		}

		name := schema.FromAPIVersionAndKind(kind.APIVersion, kind.Name)
		if catalog.Kind(name.Group, name.Kind) == nil {
			catalog = append(catalog, newUntyped(name, kind.Namespaced)...)
		}

		v := &view{traits, tables, kind, catalog.Kind(name.Group, name.Kind)}
		v.install()
		prefixes = append(prefixes, kind.Prefix)
	}

	return catalog, prefixes
}

// InstallSilently is [Install] for some built-in kinds of a bare server, where no field is meant to have an effect.
func InstallSilently(catalog kube.Catalog, tables *state.Tables, kinds []string) {
	for _, kind := range tables.Kinds() {
		if !slices.Contains(kinds, kind.Name) {
			continue
		}

		name := schema.FromAPIVersionAndKind(kind.APIVersion, kind.Name)
		v := &view{traitsByKind[kind.Name], tables, kind, catalog.Kind(name.Group, name.Kind)}
		v.isSilent = true
		v.install()
	}
}

func traitsOf(kind state.Kind) (_ traits, found bool) {
	if strings.HasPrefix(kind.APIVersion, gatewayGroup+"/") {
		t := routeTraits
		t.setStatusDefaults = routespec.PublishedDefaults(kind.Name, "status")
		return t, true
	}
	t, found := traitsByKind[kind.Name]
	return t, found
}

var traitsByKind = map[string]traits{
	"ConfigMap": {fromRow: configMapFromRow, isExact: true, putSmall: putConfigMap},
	"Secret":    {fromRow: secretFromRow, isExact: true, sealsLastApplied: true, afterPut: sealLastApplied},
	"Namespace": {rowLacks: []string{"annotations"}, specInSide: true, complete: completeNamespace},

	"Role": {}, "RoleBinding": {}, "ClusterRole": {}, "ClusterRoleBinding": {},

	"ServiceAccount": {honoured: []string{"imagePullSecrets"}},
	"PriorityClass":  {honoured: []string{"value", "globalDefault", "preemptionPolicy"}},
	"LimitRange":     {honoured: []string{"spec.limits"}},

	"Service":              {complete: completeService, prepare: prepareService, putStatus: putServiceStatus},
	"Endpoints":            {},
	"EndpointSlice":        {rowLacks: []string{"annotations"}, complete: completeSlice, reduce: reduceSlice},
	"NetworkPolicy":        {},
	"ClusterNetworkPolicy": {},
	"Ingress":              routeTraits,
	"IngressClass":         routeTraits,

	"PersistentVolumeClaim": claimTraits,
	"PersistentVolume":      volumeTraits,
	"StorageClass":          {fromRow: classFromRow, rowLacks: labelsAndAnnotations, takesStandIns: true},
}

var labelsAndAnnotations = []string{"labels", "annotations"}

// install overwrites the type's View, which its other versions share.
func (v *view) install() {
	prefixes := []string{v.kind.Prefix, storage.SidePrefix + v.kind.Prefix}
	own := storage.NamesBelow(prefixes...)
	*v.t.View = kube.View{Name: v.kind.Prefix, Prefixes: prefixes, Names: own, Read: v.readEntry, Write: v.writeChange}
	if v.dependsOn != "" {
		v.t.View.Prefixes = append(prefixes, v.dependsOn)
		v.t.View.Names = func(r kube.Reader, key string) []kube.Name {
			if !strings.HasPrefix(key, v.dependsOn) {
				return own(r, key)
			}
			other, _ := r.Get(key)
			return v.dependents(other)
		}
	}

	if v.addDerived != nil {
		v.addDerived(v)
	}
	if v.prepare != nil {
		v.prepareFirst(v.prepare)
	}
	if v.protection != "" {
		v.t.ShownFinalizer = v.protection
		v.prepareFirst(v.keepProtection)
	}
}

func (v *view) prepareFirst(prepare func(*kube.Change)) {
	next := v.t.Prepare
	v.t.Prepare = func(c *kube.Change) {
		prepare(c)
		if next != nil {
			next(c)
		}
	}
}

func (v *view) rowKey(name kube.Name) string { return v.kind.Prefix + name.String() }
