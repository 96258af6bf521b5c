package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Kind is a kind of Kubernetes object that the tables accept. [Tables.Kind] and [Tables.Kinds] return the kinds. The
// methods of a Kind are safe for concurrent use.
type Kind struct {
	Name       string // as in a manifest: "Service"
	APIVersion string // the preferred one: "v1"
	Namespaced bool
	// Prefix is the prefix of the store keys of the kind's rows, for use in a watch. In a key, namespace/name or the
	// name follows the prefix.
	Prefix string

	store table.Store
	rows  kindRows
}

// openKinds is the table of kinds. An entry is all that Apply, Delete and reading back need, and opens its table if
// this package has the field.
func (t *Tables) openKinds(f tableFactory) []Kind {
	const namespaced, global = true, false
	workloads := f.storeSets(t.Tables)
	pods := f.derivePods(t.Tables)
	autoscalers := storeAsWritten(t.Manifests, workload.UnreadFields)

	secrets := derive(t.Secrets, secretFromManifest)
	secrets.redact = withoutValues
	return slices.Concat([]Kind{
		f.newKind("apps/v1", "Deployment", namespaced, workloads),
		f.newKind("apps/v1", "ReplicaSet", namespaced, workloads),
		f.newKind("v1", "ReplicationController", namespaced, workloads),
		f.newKind("apps/v1", "StatefulSet", namespaced, workloads),
		f.newKind("apps/v1", "DaemonSet", namespaced, workloads),
		f.newKind("batch/v1", "Job", namespaced, workloads),
		f.newKind("batch/v1", "CronJob", namespaced, workloads),
		f.newKind("autoscaling/v2", "HorizontalPodAutoscaler", namespaced, autoscalers),

		f.newKind("v1", "Pod", namespaced, pods),
		f.newKind("v1", "PersistentVolumeClaim", namespaced, deriveInPart(t.Claims, workload.ClaimFromManifest)),
		f.newKind("v1", "PersistentVolume", global,
			deriveInPart(t.PersistentVolumes, workload.PersistentVolumeFromManifest)),
		f.newKind("storage.k8s.io/v1", "StorageClass", global,
			deriveInPart(t.StorageClasses, workload.StorageClassFromManifest)),
		f.newKind("policy/v1", "PodDisruptionBudget", namespaced,
			derive(dropObjects(t.Budgets), workload.BudgetFromManifest)),

		f.newKind("v1", "ConfigMap", namespaced, f.deriveConfigMaps(&t.ConfigMaps)),
		f.newKind("v1", "Secret", namespaced, secrets),

		f.newKind("v1", "Service", namespaced, f.deriveServices(&t.Services)),
		f.newKind("discovery.k8s.io/v1", "EndpointSlice", namespaced,
			deriveInto(f, &t.Slices, "slices/", decodeKnown[clusterparts.EndpointSlice],
				admitNamed("EndpointSlice", func(s *clusterparts.EndpointSlice) (*string, *string) {
					return &s.Namespace, &s.Name
				}))),
		f.newKind("v1", "Endpoints", namespaced, t.mirrorEndpoints(f)),
		f.newKind("v1", "Namespace", global,
			deriveInto(f, &t.Namespaces, "namespaces/", decodeKnown[clusterparts.Namespace],
				admitNamed("Namespace", func(n *clusterparts.Namespace) (*string, *string) { return nil, &n.Name }))),

		// A policy without one of its fields could allow what its author forbids.
		f.newKind("networking.k8s.io/v1", "NetworkPolicy", namespaced,
			deriveInto(f, &t.Policies, "policies/", decodeStrictly[netpolicy.NetworkPolicy],
				f.admitNetworkPolicy)),
		f.newKind("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy", global,
			deriveInto(f, &t.ClusterPolicies, "clusterpolicies/",
				decodeStrictly[netpolicy.ClusterPolicy],
				f.admitClusterPolicy)),
	}, openAccessKinds(f), openAdmissionKinds(f), t.openRouteKinds(f))
}

// Kinds returns all kinds, in a new slice. A node without a store has no kinds.
func (t *Tables) Kinds() []Kind {
	if t.kinds == nil {
		return nil
	}
	return slices.Clone(*t.kinds)
}

// Kind returns the kind with the given name. Errors: a *clusterparts.FieldError for an unknown name;
// cluster.ErrNoStore.
func (t *Tables) Kind(name string) (Kind, error) {
	if t.kinds == nil {
		return Kind{}, schema.ErrNoStore
	}

	var names []string
	for _, k := range *t.kinds {
		names = append(names, k.Name)
		if k.Name == name {
			return k, nil
		}
	}

	slices.Sort(names)
	return Kind{}, &clusterparts.FieldError{
		Object: "Manifest",
		Path:   "kind",
		Reason: fmt.Sprintf("is %q; must be one of %v", name, names),
	}
}

// kindRows is how the objects of a kind become rows. It has no type parameter, so that an importer instantiates nothing
// for it.
type kindRows struct {
	table rowTable
	// asWritten means that the row is the object, under kind/namespace/name. Otherwise the object is kept beside its
	// row.
	asWritten bool
	// readsOthers means that the write depends on rows of other kinds, so Apply makes it after theirs.
	readsOthers bool
	// redact returns what is kept of an object. nil: all of it.
	redact func(json.RawMessage) json.RawMessage
	// read converts an object, and returns the write of its row.
	read func(data json.RawMessage) (put rowWrite, unread []string, err error)
	// readChange is read for Kind.ChangeTx. nil: the object replaces all of the row.
	readChange func(before, after json.RawMessage) (put rowWrite, unread []string, err error)
}

// rowWrite returns the paths of the fields whose values it had to replace, or that this cluster's runner ignores.
type rowWrite = func(tx *raftstore.Tx, key string) (replaced []string, err error)

type rowTable interface {
	Prefix() string
	DeleteTx(tx *raftstore.Tx, key string) error
}

type tableOf[T any] interface {
	rowTable
	PutTx(tx *raftstore.Tx, key string, v T, opts ...raftstore.WriteOption) error
}

func (f tableFactory) newKind(apiVersion, name string, namespaced bool, rows kindRows) Kind {
	k := Kind{
		Name:       name,
		APIVersion: apiVersion,
		Namespaced: namespaced,
		Prefix:     rows.table.Prefix(),
		store:      f.store,
		rows:       rows,
	}
	if rows.asWritten {
		k.Prefix += name + "/"
	}

	return k
}

// storeAsWritten is for kinds whose row is the object itself. check returns its unread fields.
func storeAsWritten(t tableOf[json.RawMessage], check func(json.RawMessage) ([]string, error)) kindRows {
	rows := derive(t, func(data json.RawMessage) (json.RawMessage, []string, error) {
		unread, err := check(data)
		return data, unread, err
	})
	rows.asWritten = true
	return rows
}

// derive is for kinds with a flat row. The table must delete a row's object with it: see dropObjects.
func derive[T any](t tableOf[T], convert func(json.RawMessage) (T, []string, error)) kindRows {
	return kindRows{table: t, read: func(data json.RawMessage) (rowWrite, []string, error) {
		value, unread, err := convert(data)
		return func(tx *raftstore.Tx, key string) ([]string, error) { return nil, t.PutTx(tx, key, value) }, unread, err
	}}
}

// deriveInPart is derive for a struct with fields that no manifest can say.
func deriveInPart[T any](t tableOf[T], convert func(json.RawMessage) (T, []string, error)) kindRows {
	rows := derive(t, convert)
	rows.readChange = func(before, after json.RawMessage) (rowWrite, []string, error) {
		was, _, _ := convert(before) // zero if it is invalid, so all that after says counts
		value, unread, err := convert(after)
		return func(tx *raftstore.Tx, key string) ([]string, error) {
			var stored T
			if kv, _ := tx.Get(t.Prefix() + key); json.Unmarshal(kv.Value, &stored) != nil {
				return nil, t.PutTx(tx, key, value)
			}
			copyChangedFields(reflect.ValueOf(&stored).Elem(), reflect.ValueOf(was), reflect.ValueOf(value))
			return nil, t.PutTx(tx, key, stored)
		}, unread, err
	}

	return rows
}

func copyChangedFields(into, before, after reflect.Value) {
	for i := range into.NumField() {
		if into.Field(i).CanSet() && !reflect.DeepEqual(before.Field(i).Interface(), after.Field(i).Interface()) {
			into.Field(i).Set(after.Field(i))
		}
	}
}

// deriveInto is derive for a new table, which it stores in field.
func deriveInto[T any](
	f tableFactory,
	field **table.Table[T],
	prefix string,
	convert func(json.RawMessage) (T, []string, error),
	admit func(tx *raftstore.Tx, key string, old, v *T) error,
) kindRows {
	*field = dropObjects(newTable(f, workload.Prefix+prefix, admit))
	return derive(*field, convert)
}

// storeSets is storeAsWritten for the kinds of workload.FromManifest.
func (f tableFactory) storeSets(t workload.Tables) kindRows {
	return kindRows{table: t.Manifests, asWritten: true, read: func(data json.RawMessage) (rowWrite, []string, error) {
		m, err := workload.ParseManifest(data)
		return func(tx *raftstore.Tx, _ string) ([]string, error) {
			return f.listUnread(tx, m), m.PutTx(tx, t, nil)
		}, nil, err
	}}
}

// derivePods passes on the manifest that a pod was made from, so that applying it again replaces nothing.
func (f tableFactory) derivePods(t workload.Tables) kindRows {
	return kindRows{table: t.Pods, read: func(data json.RawMessage) (rowWrite, []string, error) {
		m, err := workload.ParseManifest(data)
		return func(tx *raftstore.Tx, key string) ([]string, error) {
			_, previous, err := readRowAndObject(tx, t.Pods.Prefix()+key)
			if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
				return nil, err
			}
			return f.listUnread(tx, m), m.PutTx(tx, t, previous)
		}, nil, err
	}}
}

// listUnread reads the cluster's settings only if they can matter, since a client may have no right to read them.
func (f tableFactory) listUnread(tx *raftstore.Tx, m *workload.ParsedManifest) []string {
	if len(m.UnreadFields(workload.Runtime{})) == 0 {
		return nil
	}
	return m.UnreadFields(f.findRuntime(tx))
}

// deriveServices opens the table of services. The cluster IPs of a service that another cluster has exported were that
// cluster's choice.
func (f tableFactory) deriveServices(field **table.Table[clusterparts.Service]) kindRows {
	t := dropObjects(newTable(f, workload.Prefix+"services/", f.admitService))
	*field = t
	return kindRows{table: t, read: func(data json.RawMessage) (rowWrite, []string, error) {
		s, unread, err := decodeKnown[clusterparts.Service](data)
		var written struct{ Metadata struct{ UID string } }
		_ = json.Unmarshal(data, &written) // err has what is wrong with it

		return func(tx *raftstore.Tx, key string) ([]string, error) {
			network, _ := f.findNetwork(tx) // PutTx has its error
			isForeign := func(vip netip.Addr) bool {
				return !slices.ContainsFunc(network.Services, func(p netip.Prefix) bool { return p.Contains(vip) })
			}

			if written.Metadata.UID == "" || !slices.ContainsFunc(s.VIPs, isForeign) {
				return nil, t.PutTx(tx, key, s)
			}

			moved := s
			moved.VIPs = nil
			return []string{"spec.clusterIP"}, t.PutTx(tx, key, moved)
		}, unread, err
	}}
}

// deriveConfigMaps opens the table of ConfigMaps. Manifests go through a second one, since with a Codec, Update would
// drop unknown members.
func (f tableFactory) deriveConfigMaps(field **table.Table[ConfigMap]) kindRows {
	open := func() *table.Table[ConfigMap] {
		return dropObjects(newTable(f, workload.Prefix+"config/maps/", admitConfigMap))
	}
	compact := open()
	compact.Codec.Encode = func(c ConfigMap) ([]byte, error) { return encodeCompactly(c) }
	*field = open()
	return derive(compact, configMapFromManifest)
}

// decodeStrictly refuses all unknown fields.
func decodeStrictly[T any](
	data json.RawMessage,
) (value T, unread []string, err error) { //nolint:unparam // the form of a conversion
	err = json.Unmarshal(data, &value)
	return value, nil, err
}

// decodeKnown reads a type whose decoder is strict. It lists the unknown fields as unread, unless they are near misses.
func decodeKnown[T any](data json.RawMessage) (value T, unread []string, err error) {
	unread, err = decodeKnownFields(data, &value)
	return value, unread, err
}

func decodeKnownFields(data []byte, into any) (unread []string, err error) {
	err = json.Unmarshal(data, into)
	first, invalid := errors.AsType[*clusterparts.FieldError](err)
	if !invalid {
		return nil, err
	}

	var all validation.FieldErrors
	all.AddErrors("", err)

	refused := validation.FieldErrors{Object: first.Object}
	refused.Faults = slices.DeleteFunc(slices.Clone(all.Faults), func(f manifest.Fault) bool {
		return f.IsUnknown() && !f.IsNearMiss()
	})

	if len(refused.Faults) > 0 {
		return nil, refused.Err()
	}

	var tree map[string]any
	if manifest.Decode(data, &tree) != nil {
		return nil, err
	}

	for _, f := range manifest.DropUnknown(tree, all.Faults) {
		unread = append(unread, f.Path)
	}

	slices.Sort(unread)
	data, _ = json.Marshal(tree) // it was decoded
	return unread, json.Unmarshal(data, into)
}
