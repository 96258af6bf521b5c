package state

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/manifest/yamljson"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxManifestBytes leaves room for comments and skipped objects beside what one transaction holds.
const maxManifestBytes = 16 << 20

// Applied describes the result for one object of the manifests that were given to [Tables.Apply] or [Tables.Delete].
type Applied struct {
	Kind string // as in the manifest
	// Key is the key of the object's row: kind/namespace/name in Tables.Manifests, and namespace/name or the name in
	// the other tables.
	Key string
	// Unread has the paths of the fields that are ignored, or that may be ignored: see workload.Runtime.
	Unread []string
	// Skipped means that Apply left the object out, because the object's controller is among the manifests and creates
	// such objects itself. The output of kubectl get all has such objects: a Deployment's ReplicaSets and their pods.
	Skipped bool
}

// Apply puts the objects of Kubernetes manifests into their tables, like kubectl apply -f. Either all objects are
// written, in one transaction, or none is. The text is YAML or JSON, in UTF-8 or UTF-16, and may have several documents
// and Lists. The default namespace is "default". Each object replaces its row; no fields are merged. An object with
// only a generateName is named by that prefix and a hash of its content.
//
//	Deployment, ReplicaSet, StatefulSet, DaemonSet,    Tables.Manifests; see workload.FromManifest
//	Job, CronJob, HorizontalPodAutoscaler,
//	ReplicationController
//	Pod, PersistentVolumeClaim, PodDisruptionBudget    Tables.Pods, Claims and Budgets
//	PersistentVolume, StorageClass                     Tables.PersistentVolumes and StorageClasses
//	Service, EndpointSlice, Namespace                  Tables.Services, Slices and Namespaces
//	Endpoints                                          Tables.Slices, unless their service has a selector
//	ConfigMap, Secret                                  Tables.ConfigMaps and Secrets
//	ServiceAccount, roles and their bindings           only stored, for package cluster/apiserver
//	PriorityClass, LimitRange                          only stored; their settings are named in Unread
//	Ingress, IngressClass, the Gateway API's kinds     Tables.RouteObjects
//	NetworkPolicy, ClusterNetworkPolicy                Tables.Policies and ClusterPolicies
//
// Each object is stored as it was written, and [Kind.Get] returns the object. An unknown field is kept, and is named in
// Unread. Apply refuses a near miss of a known field, such as "replica", and any unknown field of a network policy. A
// Service from the output of kubectl get, which has a uid, gets new cluster IPs if its own IPs lie outside the
// cluster's ranges. Unread then names the replaced IPs.
//
// Apply returns the revision, and the objects in the order of the text. Apply does not wait for pods;
// Tables.Manifests.Wait does.
//
// Errors:
//   - At most 50 joined *clusterparts.FieldErrors, each after the line of its document: for an invalid field, for an
//     object of another kind, and for text that is not YAML, has no object, or has aliases that add more than 4 MiB. A
//     FieldError names its object as "Kind namespace/name", or "Kind name" for a kind without namespaces.
//   - raftstore.ErrTooLarge if the text has more than 16 MiB, or if the objects do not fit one transaction. A
//     transaction has at most 3 MiB, and 4,096 reads and writes. A workload takes two of those operations. Any other
//     object takes at least three operations, and twice its size.
//   - The errors of the tables' Put.
func (t *Tables) Apply(ctx context.Context, manifests []byte) (raftstore.Revision, []Applied, error) {
	objects, errs := t.parseManifests(manifests)
	skipControlledObjects(objects)
	for _, o := range objects {
		if !o.Skipped && !errs.isFull() {
			errs.add(o.source, o.preparePut())
		}
	}

	if err := errs.join(); err != nil {
		return 0, nil, err
	}

	return t.writeObjects(ctx, objects)
}

// Delete deletes the objects that manifests name, like kubectl delete -f --ignore-not-found. Either all objects are
// deleted, in one transaction, or none is. Delete reads only the kinds and names of the objects.
//
// The pods of a deleted workload stop after Delete has returned. Deleting a Namespace removes only its labels. Deleting
// a PersistentVolumeClaim removes its data, unless its volume is retained.
//
// The text, the results and the errors are as for [Tables.Apply].
func (t *Tables) Delete(ctx context.Context, manifests []byte) (raftstore.Revision, []Applied, error) {
	objects, errs := t.parseManifests(manifests)
	if err := errs.join(); err != nil {
		return 0, nil, err
	}
	for _, o := range objects {
		o.write = func(tx *raftstore.Tx) error { return o.kind.DeleteTx(tx, o.id.namespace, o.id.name) }
	}
	return t.writeObjects(ctx, objects)
}

// manifestObject is an object on its way into the store.
type manifestObject struct {
	Applied
	source     string
	data       []byte
	id         objectID
	controller objectID // zero if it has none
	kind       Kind
	write      func(*raftstore.Tx) error
}

type objectID struct{ kind, namespace, name string }

// describe returns "Kind namespace/name", or "Kind name" for a kind without a namespace.
func (k Kind) describe(namespace, name string) string {
	if k.Namespaced {
		name = cmp.Or(namespace, "default") + "/" + name
	}
	return k.Name + " " + name
}

// preparePut converts the object, which needs no store.
func (o *manifestObject) preparePut() error {
	name := o.kind.describe(o.id.namespace, o.id.name)
	put, unread, err := o.kind.rows.read(o.data)
	nameObject(name, err)

	o.Unread = unread
	o.write = func(tx *raftstore.Tx) error {
		replaced, err := put(tx, o.Key)
		nameObject(name, err)

		o.Unread = unread
		if len(replaced) > 0 {
			o.Unread = slices.Sorted(slices.Values(slices.Concat(o.Unread, replaced)))
		}
		if err != nil || o.kind.rows.asWritten {
			return err
		}

		kept := o.data
		if redact := o.kind.rows.redact; redact != nil {
			kept = redact(kept)
		}

		return keepObject(tx, o.kind.storeKey(o.id.namespace, o.id.name), kept)
	}

	return err
}

// parseManifests returns the objects that it can identify, and the errors of the others.
func (t *Tables) parseManifests(text []byte) (objects []*manifestObject, errs manifestErrors) {
	if t.kinds == nil {
		return nil, manifestErrors{schema.ErrNoStore}
	}
	if len(text) > maxManifestBytes {
		return nil, manifestErrors{
			fmt.Errorf("cluster: the manifests have %d bytes, and may have %d; pass them in parts: %w",
				len(text), maxManifestBytes, raftstore.ErrTooLarge),
		}
	}

	checkKind := func(meta manifest.TypeMeta) string {
		_, err := t.Kind(meta.Kind)
		if unknown, ok := errors.AsType[*clusterparts.FieldError](err); ok {
			return unknown.Reason
		}
		return ""
	}

	for found, err := range manifest.Parse("manifests", text, yamljson.NewConverter(), checkKind) {
		if errs.isFull() {
			break
		}

		if fault, ok := errors.AsType[*manifest.SourceError](err); ok {
			errs = append(errs, &clusterparts.FieldError{Object: fault.Source, Path: fault.Path, Reason: fault.Reason})
			continue
		}

		kind, _ := t.Kind(found.Kind) // checkKind has found it
		o, err := identifyObject(found.Object, kind)
		if err != nil {
			errs.add(found.Source, err)
			continue
		}

		o.source = found.Source
		objects = append(objects, o)
	}

	if len(objects)+len(errs) == 0 {
		return nil, manifestErrors{
			&clusterparts.FieldError{Object: "manifests", Reason: "must have at least one object"},
		}
	}

	return objects, errs
}

// objectHead is what the objects of all kinds have.
type objectHead struct {
	manifest.TypeMeta
	Metadata struct {
		Namespace       string `json:"namespace"`
		Name            string `json:"name"`
		GenerateName    string `json:"generateName"`
		OwnerReferences []struct {
			Kind       string `json:"kind"`
			Name       string `json:"name"`
			Controller bool   `json:"controller"`
		} `json:"ownerReferences"`
	} `json:"metadata"`
}

// readHead returns the head of an object, and the faults that keep the object from being identified.
func readHead(found manifest.Object, kind Kind) (head objectHead, faults manifest.Faults) {
	meta := &head.Metadata
	hasOnlyUnknownFields := manifest.DecodeKnown(found.Data, &head)
	if !hasOnlyUnknownFields || kind.Namespaced && meta.Namespace == "" {
		faults = manifest.Decode(found.Data, &head)
	}

	// The kind's reader judges unknown fields, except a misspelled namespace: without its namespace, the object would
	// be taken for an object of "default".
	faults = slices.DeleteFunc(faults, func(f manifest.Fault) bool {
		field, inMetadata := strings.CutPrefix(f.Path, "metadata.")
		mayBeNamespace := inMetadata && meta.Namespace == "" && manifest.IsNearMiss(field, "namespace")
		return f.IsUnknown() && !mayBeNamespace
	})

	if head.Kind != "" && head.Kind != kind.Name {
		faults.Addf("kind", "is %q; must be %q", head.Kind, kind.Name)
	}

	// The groups of custom resources have a dot, and their kinds may have the names of ours.
	if group := groupOf(found.APIVersion); strings.Contains(group, ".") && group != groupOf(kind.APIVersion) {
		faults.Addf("apiVersion", "is %q; must be %s", found.APIVersion, kind.APIVersion)
	}

	return head, faults
}

// identifyObject finds an object's row and its controller. An object without a kind and an API version gets those of
// found.
func identifyObject(found manifest.Object, kind Kind) (*manifestObject, error) {
	head, faults := readHead(found, kind)
	meta := &head.Metadata

	if len(faults) == 0 && meta.Name == "" {
		isSecret := kind.rows.redact != nil // a hash in its name would confirm a guess of its values
		if meta.GenerateName != "" && !isSecret {
			meta.Name, found.Data = generateName(meta.GenerateName, found.Data)
		} else {
			faults.AddAs(manifest.Required, "metadata.name", "is required")
		}
	}

	if len(faults) > 0 {
		errs := validation.FieldErrors{Object: found.Kind, Faults: faults}
		if meta.Name != "" {
			errs.Object = kind.describe(meta.Namespace, meta.Name)
		}
		return nil, errs.Err()
	}

	id := objectID{found.Kind, cmp.Or(meta.Namespace, "default"), meta.Name}
	o := &manifestObject{data: found.Data, id: id, kind: kind}
	o.Kind = id.kind
	o.Key = kind.rowKey(id.namespace, id.name)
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

// generateName gives an object a name that follows from its content, so that applying it again makes no second one.
func generateName(prefix string, data []byte) (name string, named []byte) {
	var object map[string]any
	manifest.Decode(data, &object) // it has been decoded once
	canonical, _ := json.Marshal(object)
	sum := sha256.Sum256(canonical)

	name = fmt.Sprintf("%.55s%x", prefix, sum[:4])
	if meta, ok := object["metadata"].(map[string]any); ok {
		meta["name"] = name
	}

	named, _ = json.Marshal(object)
	return name, named
}

func groupOf(apiVersion string) string {
	return apiVersion[:max(strings.IndexByte(apiVersion, '/'), 0)]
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

func (t *Tables) writeObjects(ctx context.Context, objects []*manifestObject) (raftstore.Revision, []Applied, error) {
	var refused error
	rev, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		var errs manifestErrors
		for _, late := range []bool{false, true} {
			for _, o := range objects {
				if o.kind.rows.readsOthers == late && !o.Skipped && !errs.isFull() {
					errs.add(o.source, o.write(tx))
				}
			}
		}

		refused = errs.join()
		return refused
	})

	// A field that the store itself refuses is the number of the transaction's operations.
	if _, tooMany := errors.AsType[*clusterparts.FieldError](err); refused == nil && tooMany {
		//nolint:errorlint // no field of the manifests is invalid
		err = fmt.Errorf("%w: %v", raftstore.ErrTooLarge, err)
	}

	switch {
	case errors.Is(err, raftstore.ErrTooLarge):
		return 0, nil, explainTooLarge(objects, err)
	case err != nil && refused != nil: // it names its objects
		return 0, nil, err
	case err != nil:
		return 0, nil, fmt.Errorf("cluster: writing the objects of the manifests: %w", err)
	}

	applied := make([]Applied, len(objects))
	for i, o := range objects {
		applied[i] = o.Applied
	}

	return rev, applied, nil
}

func explainTooLarge(objects []*manifestObject, err error) error {
	largest := slices.MaxFunc(objects, func(a, b *manifestObject) int { return len(a.data) - len(b.data) })
	name := largest.kind.describe(largest.id.namespace, largest.id.name)
	if len(objects) == 1 {
		return fmt.Errorf(
			"%s: does not fit one transaction, which holds it as JSON and as its row; make it smaller: %w", name, err,
		)
	}
	return fmt.Errorf("cluster: %d objects do not fit one transaction, so none was written; pass them in parts (the largest is %s): %w",
		len(objects), name, err)
}
