// Package tablekind shows an application's table as a kind: a row is the spec of an object.
package tablekind

import (
	"cmp"
	"encoding/json"
	"errors"
	"log/slog"
	"reflect"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Rows is a table without its type parameter. Each value is a pointer to a Type.
type Rows struct {
	Prefix string
	Type   reflect.Type
	Decode func(data []byte, value any) error
	Create func(tx *raftstore.Tx, key string, value any) error
	Update func(tx *raftstore.Tx, key string, edit func(value any)) error
	Delete func(tx *raftstore.Tx, key string) error
	// StatusPrefix is where the statuses are, if the rows have pods.
	StatusPrefix string
}

// status is the part of a workload.Status that is shown.
type status struct {
	State     string `json:"state"`
	Message   string `json:"message,omitempty"`
	Replicas  int    `json:"replicas"`
	Updated   int    `json:"updated"`
	Ready     int    `json:"ready"`
	Available int    `json:"available"`
	Succeeded int    `json:"succeeded,omitempty"`
	Failed    int    `json:"failed,omitempty"`
	Taken     int    `json:"taken,omitempty"`
}

type view struct {
	Rows
	t      *kube.Type
	object reflect.Type // a struct with the members of an object
	log    *slog.Logger
	warned sync.Once
}

// Complete makes a type that has its names serve the rows.
func Complete(t *kube.Type, rows Rows, log *slog.Logger) {
	members := []reflect.StructField{{Name: "Spec", Type: rows.Type, Tag: `json:"spec"`}}
	prefixes := []string{rows.Prefix, storage.SidePrefix + rows.Prefix}
	if rows.StatusPrefix != "" {
		members = append(members, reflect.StructField{
			Name: "Status",
			Type: reflect.TypeFor[*status](),
			Tag:  `json:"status,omitempty"`,
		})
		prefixes = append(prefixes, rows.StatusPrefix+rows.Prefix)
		t.Prepare = keepStatus
	}

	t.Schema = kube.Encode(schemaOf(reflect.StructOf(members), nil))
	v := &view{Rows: rows, t: t, log: log, object: reflect.StructOf(append(members,
		reflect.StructField{Name: "APIVersion", Type: reflect.TypeFor[string](), Tag: `json:"apiVersion"`},
		reflect.StructField{Name: "Kind", Type: reflect.TypeFor[string](), Tag: `json:"kind"`},
		reflect.StructField{Name: "Metadata", Type: reflect.TypeFor[metav1.ObjectMeta](), Tag: `json:"metadata"`},
	))}

	t.View = &kube.View{
		Name:     rows.Prefix,
		Prefixes: prefixes,
		Names:    v.namesOfKey,
		Read:     v.readObject,
		Write:    v.writeObject,
	}

	t.Normalize, t.HasGeneration = v.normalizeObject, true
	addColumns(t, rows)
}

func keepStatus(c *kube.Change) {
	old := kube.Field[any](c.Old, "status")
	if written := c.New.Object["status"]; written != nil && !reflect.DeepEqual(written, old) {
		c.Warnings.Addf("status is ignored: the cluster writes it")
	}
	kube.SetField(c.New, old, "status")
}

func (v *view) normalizeObject(o *kube.Object) ([]string, error) {
	value := reflect.New(v.object).Interface()
	unknown, err := kube.DecodeStrictly(kube.Encode(o.Object), value)
	if err != nil {
		return nil, err
	}

	data, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}

	normal, err := kube.Decode(data)
	o.Object = normal.Object
	return unknown, err
}

func (v *view) namesOfKey(r kube.Reader, key string) []kube.Name {
	names := storage.NamesBelow(v.t.View.Prefixes...)(r, key)
	for i, name := range names {
		if name.Name == "" || strings.Contains(name.Name, "/") || name.Namespace != "" && !v.t.Namespaced {
			v.reportHidden(key, errors.New("a key must be a name or, with Kind.Namespaced, namespace/name"))
			return nil
		}
		if v.t.Namespaced {
			names[i].Namespace = cmp.Or(name.Namespace, metav1.NamespaceDefault)
		}
	}

	return names
}

func (v *view) reportHidden(key string, why error) {
	v.warned.Do(func() {
		v.log.Warn("the API does not show some rows", "kind", v.t.Kind, "example", key, "error", why)
	})
}

// findRow takes a key without a slash to be in the default namespace, as a workload.Owner does.
func (v *view) findRow(r kube.Reader, name kube.Name) (raftstore.KV, bool) {
	row, found := r.Get(v.Prefix + name.String())
	if !found && name.Namespace == metav1.NamespaceDefault {
		return r.Get(v.Prefix + name.Name)
	}
	return row, found
}

func (v *view) readObject(r kube.Reader, name kube.Name) (*kube.Entry, error) {
	row, found := v.findRow(r, name)
	if !found {
		return nil, nil
	}

	var spec json.RawMessage
	err := retry.CatchPanic(func() (err error) {
		value := reflect.New(v.Type).Interface()
		if err := v.Decode(row.Value, value); err != nil {
			return err
		}
		spec, err = json.Marshal(value)
		return err
	})
	if err != nil {
		v.reportHidden(row.Key, err)
		return nil, nil
	}

	side := storage.ReadSide(r, row, name)
	members := v.t.Empty().Object
	// In a dry run the row has no version.
	side.Metadata.Generation = cmp.Or(int64(row.Version), side.Metadata.Generation)
	var statusRevision raftstore.Revision

	members["spec"] = spec
	if v.StatusPrefix != "" {
		members["status"], statusRevision = v.readStatus(r, row)
	}

	return kube.NewEntry(&side.Metadata, max(row.Mod, side.Revision, statusRevision), kube.Encode(members)), nil
}

// readStatus never shows the state of an earlier spec, so that a client can wait for Complete right after its write.
func (v *view) readStatus(r kube.Reader, row raftstore.KV) (status, raftstore.Revision) {
	s, rev := v.findStatus(r, row)
	if s.Observed == 0 || s.Observed < row.Mod {
		s.State, s.Message = workload.Progressing, ""
	}
	return status{
		string(s.State), s.Message, s.Replicas, s.Updated, s.Ready, s.Available, s.Succeeded, s.Failed, s.Taken,
	}, rev
}

func (v *view) findStatus(r kube.Reader, row raftstore.KV) (s workload.Status, _ raftstore.Revision) {
	kv, found := r.Get(v.StatusPrefix + row.Key)
	if !found || json.Unmarshal(kv.Value, &s) != nil || s.Created != row.Create {
		return workload.Status{}, 0
	}
	return s, kv.Mod
}

func (v *view) writeObject(tx *raftstore.Tx, c *kube.Change) error {
	row, found := v.findRow(kube.TxReader{Tx: tx}, c.Name)
	if found && c.Old == nil { // one that does not decode
		return apierrors.NewAlreadyExists(v.t.GroupResource(), c.Name.Name)
	}

	key := cmp.Or(row.Key, v.Prefix+c.Name.String())
	if v.StatusPrefix != "" && !c.Remove && c.New.GetDeletionTimestamp() != nil {
		s, _ := v.findStatus(kube.TxReader{Tx: tx}, row)
		if err := setview.Retire(tx, c, key, s.Retirement); err != nil {
			return err
		}
	}

	if c.Remove {
		tx.Delete(storage.SidePrefix + key)
	} else {
		storage.Side{Metadata: *kube.MetaOf(c.New)}.PutTx(tx, key)
	}

	err := v.writeRow(tx, strings.TrimPrefix(key, v.Prefix), c)
	if err != nil && len(kube.FieldErrors(err)) == 0 {
		return c.Forbid("%w", err) // it is Admit's: one of the store fails the transaction by itself
	}
	if invalid, _ := errors.AsType[*clusterparts.FieldError](err); err != nil && v.StatusPrefix != "" &&
		!strings.HasPrefix(invalid.Path, "spec") {
		// Whose fields the object lacks.
		return &clusterparts.FieldError{Path: "spec", Reason: "gives no valid set: " + err.Error()}
	}

	return err
}

func (v *view) writeRow(tx *raftstore.Tx, key string, c *kube.Change) error {
	if c.Remove {
		return v.Delete(tx, key)
	}

	value, err := v.decodeSpec(c.New)
	if err != nil {
		return err
	}
	if c.Old == nil {
		return v.Create(tx, key, value.Interface())
	}

	old, err := v.decodeSpec(c.Old)
	if err != nil || reflect.DeepEqual(old.Interface(), value.Interface()) {
		return err
	}

	return v.Update(tx, key, func(stored any) { copyChanges(reflect.ValueOf(stored).Elem(), old.Elem(), value.Elem()) })
}

func (v *view) decodeSpec(o *kube.Object) (reflect.Value, error) {
	value := reflect.New(v.Type)
	return value, json.Unmarshal(kube.Encode(o.Object["spec"]), value.Interface())
}

// copyChanges keeps the fields of a struct that a Codec stores and JSON does not show.
func copyChanges(stored, old, now reflect.Value) {
	switch t := stored.Type(); {
	case t.Kind() == reflect.Pointer && !stored.IsNil() && !old.IsNil() && !now.IsNil():
		copyChanges(stored.Elem(), old.Elem(), now.Elem())
	case t.Kind() == reflect.Struct && !implements(t, jsonMarshaler) && !implements(t, textMarshaler):
		for i := range t.NumField() {
			if f := t.Field(i); f.IsExported() || f.Anonymous {
				copyChanges(stored.Field(i), old.Field(i), now.Field(i))
			}
		}
	case stored.CanSet() && !reflect.DeepEqual(old.Interface(), now.Interface()):
		stored.Set(now)
	}
}
