package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"sigs.k8s.io/yaml"
)

// Applied says what became of one object in the manifests given to [Tables.Apply] or [Tables.Delete].
type Applied struct {
	Kind string // as in the manifest
	// Key is that of its row: kind/namespace/name in Tables.Manifests, and namespace/name or the name in the other tables.
	Key string
	// Unread has the paths of the fields that take no effect.
	Unread []string
	// Skipped means that Apply left the object out, because its controller is among the manifests and makes its own. The output
	// of kubectl get all has such objects: a Deployment's ReplicaSets and their pods.
	Skipped bool
}

// Apply puts the objects of Kubernetes manifests into their tables, like kubectl apply -f: all in one transaction, or none. The
// text is YAML or JSON, in UTF-8 or UTF-16, and may have several documents and Lists. The default namespace is "default". Each
// object replaces its row; no fields are merged.
//
//	Deployment, ReplicaSet, StatefulSet, DaemonSet,    Tables.Manifests, as written; see [workload.FromManifest]
//	Job, CronJob, HorizontalPodAutoscaler
//	Pod, PersistentVolumeClaim, PodDisruptionBudget    Tables.Pods, Claims and Budgets; unread fields are not stored
//	Service, EndpointSlice, Namespace,                 Tables.Services, Slices, Namespaces, Policies and ClusterPolicies;
//	NetworkPolicy, ClusterNetworkPolicy                unknown fields are refused
//
// Apply returns the revision and the objects in the order of the text. It does not wait for pods: Tables.Manifests.Wait does.
//
// Errors: a *clusterparts.FieldError for each invalid field, for each object of another kind and for text that is not YAML or has
// no object, joined, each after the line of its document; raftstore.ErrTooLarge if the objects do not fit one transaction, which
// has at most 1 MiB and about 2,000 rows; those of the tables' Put.
func (t *Tables) Apply(ctx context.Context, manifests []byte) (raftstore.Revision, []Applied, error) {
	objects, err := t.parseManifests(manifests)
	errs := []error{err}
	skipControlledObjects(objects)
	for _, o := range objects {
		if !o.Skipped {
			o.write, o.Unread, err = o.table.preparePut(o.Key, o.data)
			errs = append(errs, locateError(o.source, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return 0, nil, err
	}
	return t.writeObjects(ctx, objects)
}

// Delete deletes the objects that manifests name, like kubectl delete -f --ignore-not-found: all in one transaction, or none. It
// reads only their kinds and names. The pods of a deleted workload stop afterwards. Deleting a Namespace removes only its labels,
// and deleting a PersistentVolumeClaim removes its data. Text, results and errors are as for [Tables.Apply].
func (t *Tables) Delete(ctx context.Context, manifests []byte) (raftstore.Revision, []Applied, error) {
	objects, err := t.parseManifests(manifests)
	if err != nil {
		return 0, nil, err
	}
	for _, o := range objects {
		o.write = func(tx *raftstore.Tx) error { return o.table.deleteTx(tx, o.Key) }
	}
	return t.writeObjects(ctx, objects)
}

// manifestTable is where the objects of one kind go.
type manifestTable struct {
	keyOf      func(kind, namespace, name string) string
	preparePut func(key string, data []byte) (put func(*raftstore.Tx) error, unread []string, err error)
	deleteTx   func(tx *raftstore.Tx, key string) error
}

type writableTable[T any] interface {
	PutTx(tx *raftstore.Tx, key string, v T, opts ...raftstore.WriteOption) error
	DeleteTx(tx *raftstore.Tx, key string) error
}

func newManifestTable[T any](t writableTable[T], keyOf func(kind, namespace, name string) string,
	convert func(json.RawMessage) (T, []string, error),
) manifestTable {
	return manifestTable{keyOf: keyOf, deleteTx: t.DeleteTx, preparePut: func(key string, data []byte) (func(*raftstore.Tx) error, []string, error) {
		value, unread, err := convert(data)
		return func(tx *raftstore.Tx) error { return t.PutTx(tx, key, value) }, unread, err
	}}
}

func decodeStrictly[T any](data json.RawMessage) (value T, unread []string, err error) { //nolint:unparam // the form of a conversion
	err = json.Unmarshal(data, &value)
	return value, nil, err
}

func (t *Tables) tablesByKind() map[string]manifestTable {
	withKind := func(kind, namespace, name string) string { return kind + "/" + namespace + "/" + name }
	namespaced := func(_, namespace, name string) string { return namespace + "/" + name }
	global := func(_, _, name string) string { return name }
	asWritten := newManifestTable(t.Manifests, withKind, func(data json.RawMessage) (json.RawMessage, []string, error) {
		unread, err := workload.UnreadFields(data)
		return data, unread, err
	})
	return map[string]manifestTable{
		"Deployment": asWritten, "ReplicaSet": asWritten, "StatefulSet": asWritten, "DaemonSet": asWritten,
		"Job": asWritten, "CronJob": asWritten, "HorizontalPodAutoscaler": asWritten,

		"Pod":                   newManifestTable(t.Pods, namespaced, workload.PodFromManifest),
		"PersistentVolumeClaim": newManifestTable(t.Claims, namespaced, workload.ClaimFromManifest),
		"PodDisruptionBudget":   newManifestTable(t.Budgets, namespaced, workload.BudgetFromManifest),
		"Service":               newManifestTable(t.Services, namespaced, decodeStrictly[clusterparts.Service]),
		"EndpointSlice":         newManifestTable(t.Slices, namespaced, decodeStrictly[clusterparts.EndpointSlice]),
		"Namespace":             newManifestTable(t.Namespaces, global, decodeStrictly[clusterparts.Namespace]),
		"NetworkPolicy":         newManifestTable(t.Policies, namespaced, decodeStrictly[netpolicy.NetworkPolicy]),
		"ClusterNetworkPolicy":  newManifestTable(t.ClusterPolicies, global, decodeStrictly[netpolicy.ClusterPolicy]),
	}
}

// manifestObject is an object on its way into the store.
type manifestObject struct {
	Applied
	source     string
	data       []byte
	id         objectID
	controller objectID // zero if it has none
	table      manifestTable
	write      func(*raftstore.Tx) error
}

type objectID struct{ kind, namespace, name string }

// parseManifests returns the objects that it can identify, and the errors of the others.
func (t *Tables) parseManifests(text []byte) (objects []*manifestObject, err error) {
	if t.store == nil {
		return nil, schema.ErrNoStore
	}
	tables := t.tablesByKind()
	checkKind := func(t manifest.TypeMeta) string {
		if _, ok := tables[t.Kind]; !ok {
			return fmt.Sprintf("is %q; must be one of %v", t.Kind, slices.Sorted(maps.Keys(tables)))
		}
		return ""
	}
	var errs []error
	for found, err := range manifest.Parse("manifests", text, yaml.YAMLToJSONStrict, checkKind) {
		if fault, ok := errors.AsType[*manifest.SourceError](err); ok {
			errs = append(errs, &clusterparts.FieldError{Object: fault.Source, Path: fault.Path, Reason: fault.Reason})
		} else if o, err := identifyObject(found, tables[found.Kind]); err != nil {
			errs = append(errs, locateError(found.Source, err))
		} else {
			objects = append(objects, o)
		}
	}
	if len(objects)+len(errs) == 0 {
		return nil, &clusterparts.FieldError{Object: "manifests", Reason: "must have at least one object"}
	}
	return objects, errors.Join(errs...)
}

func identifyObject(found manifest.Located, table manifestTable) (*manifestObject, error) {
	var head struct {
		manifest.TypeMeta
		Metadata struct {
			Namespace       string `json:"namespace"`
			Name            string `json:"name"`
			OwnerReferences []struct {
				Kind       string `json:"kind"`
				Name       string `json:"name"`
				Controller bool   `json:"controller"`
			} `json:"ownerReferences"`
		} `json:"metadata"`
	}
	errs, meta := validation.FieldErrors{Object: found.Kind}, &head.Metadata
	errs.Faults = slices.DeleteFunc(manifest.Decode(found.Data, &head), func(f manifest.Fault) bool {
		return strings.HasPrefix(f.Reason, manifest.UnknownField)
	})
	if len(errs.Faults) == 0 && meta.Name == "" {
		errs.Add("metadata.name", "is required")
	}
	if len(errs.Faults) > 0 {
		return nil, errs.Err()
	}
	id := objectID{found.Kind, cmp.Or(meta.Namespace, "default"), meta.Name}
	o := &manifestObject{source: found.Source, data: found.Data, id: id, table: table}
	o.Kind, o.Key = id.kind, table.keyOf(id.kind, id.namespace, id.name)
	for _, owner := range meta.OwnerReferences {
		if owner.Controller {
			o.controller = objectID{owner.Kind, id.namespace, owner.Name}
		}
	}
	if head.TypeMeta == (manifest.TypeMeta{}) { // an item of a typed list
		var fields map[string]json.RawMessage
		_ = json.Unmarshal(o.data, &fields) // it is an object
		fields["apiVersion"], _ = json.Marshal(found.APIVersion)
		fields["kind"], _ = json.Marshal(found.Kind)
		o.data, _ = json.Marshal(fields)
	}
	return o, nil
}

func skipControlledObjects(objects []*manifestObject) {
	given := map[objectID]bool{}
	for _, o := range objects {
		given[o.id] = true
	}
	for _, o := range objects {
		o.Skipped = given[o.controller]
	}
}

// locateError puts a source before each of the joined errors in err, which may be nil.
func locateError(source string, err error) error {
	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // it walks the tree itself
	switch {
	case err == nil:
		return nil
	case !ok:
		return fmt.Errorf("%s: %w", source, err)
	}
	var errs []error
	for _, err := range joined.Unwrap() {
		errs = append(errs, locateError(source, err))
	}
	return errors.Join(errs...)
}

func (t *Tables) writeObjects(ctx context.Context, objects []*manifestObject) (raftstore.Revision, []Applied, error) {
	var refused error
	rev, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		var errs []error
		for _, o := range objects {
			if !o.Skipped {
				errs = append(errs, locateError(o.source, o.write(tx)))
			}
		}
		refused = errors.Join(errs...)
		return refused
	})
	// A field that the store itself refuses is the number of the transaction's operations.
	if _, tooMany := errors.AsType[*clusterparts.FieldError](err); refused == nil && tooMany {
		err = fmt.Errorf("%w: %v", raftstore.ErrTooLarge, err) //nolint:errorlint // no field of the manifests is invalid
	}
	if errors.Is(err, raftstore.ErrTooLarge) {
		err = fmt.Errorf("cluster: %d objects do not fit one transaction, so none was written; pass them in parts: %w", len(objects), err)
	}
	if err != nil {
		return 0, nil, err
	}
	applied := make([]Applied, len(objects))
	for i, o := range objects {
		applied[i] = o.Applied
	}
	return rev, applied, nil
}
