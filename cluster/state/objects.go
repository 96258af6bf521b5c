package state

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Object is a row of a [Kind], with the manifest that it was made from.
type Object struct {
	Namespace, Name string // Namespace is empty for a kind that has none
	// Written is the object as it was applied, as JSON and with all unknown fields. Written is nil if the row was put,
	// or last changed, from Go. A change of the row's status does not count as a change. For a Secret, Written has
	// neither the values nor unknown fields.
	Written json.RawMessage
	// Row is the row that the cluster acts on, with the addresses that the cluster has allocated. For a row of
	// Tables.Manifests, its value is Written.
	Row raftstore.KV
}

// stored: v0.2.0. That release and earlier ones kept no objects, so Object.Written is nil for the rows that they wrote.

// Get returns an object. The default namespace is "default". Errors: raftstore.ErrNotFound, and the errors of the
// store.
func (k Kind) Get(ctx context.Context, namespace, name string) (o Object, err error) {
	if err := k.check(); err != nil {
		return Object{}, err
	}
	_, err = k.store.Update(ctx, func(tx *raftstore.Tx) (err error) { // it only reads, both keys at one revision
		o, err = k.GetTx(tx, namespace, name)
		return err
	})
	return o, err
}

// GetTx is Get in a transaction.
func (k Kind) GetTx(tx *raftstore.Tx, namespace, name string) (Object, error) {
	if err := k.check(); err != nil {
		return Object{}, err
	}

	var row raftstore.KV
	var written json.RawMessage
	var err error
	if key := k.storeKey(namespace, name); k.rows.asWritten {
		row, err = tx.Get(key)
	} else {
		row, written, err = readRowAndObject(tx, key)
	}

	if err != nil {
		return Object{}, err
	}

	return k.newObject(row, written), nil
}

// GetFrom is Get for a caller that reads the store's keys itself, all at one revision.
func (k Kind) GetFrom(get func(key string) (raftstore.KV, bool), namespace, name string) (_ Object, found bool) {
	if k.check() != nil {
		return Object{}, false
	}

	row, found := get(k.storeKey(namespace, name))
	if !found {
		return Object{}, false
	}
	if k.rows.asWritten {
		return k.newObject(row, nil), true
	}

	kept, _ := get(schema.ObjectKey(row.Key))
	return k.newObject(row, unpackObject(row, kept)), true
}

// List returns the objects of a namespace, or of all namespaces if namespace is "". The objects are sorted by key. List
// also returns the revision that they were read at. Errors: the errors of the store.
func (k Kind) List(ctx context.Context, namespace string) (all []Object, at raftstore.Revision, err error) {
	if err := k.check(); err != nil {
		return nil, 0, err
	}

	prefix := k.Prefix
	if k.Namespaced && namespace != "" {
		prefix += namespace + "/"
	}

	at, err = k.store.Update(ctx, func(tx *raftstore.Tx) error {
		kept := map[string]raftstore.KV{}
		for kv := range tx.Range(raftstore.Range{Prefix: schema.ObjectKey(prefix)}) {
			kept[kv.Key] = kv
		}
		all = nil
		for row := range tx.Range(raftstore.Range{Prefix: prefix}) {
			all = append(all, k.newObject(row, unpackObject(row, kept[schema.ObjectKey(row.Key)])))
		}
		return nil
	})
	if err != nil {
		return nil, 0, err
	}

	return all, at, nil
}

// PutTx is [Tables.Apply] for one object in JSON, in a transaction. PutTx returns the paths of the fields that are
// ignored. Errors: joined *clusterparts.FieldErrors for the invalid fields, and the errors of the table's Put.
func (k Kind) PutTx(tx *raftstore.Tx, object json.RawMessage) (unread []string, err error) {
	return k.ChangeTx(tx, nil, object)
}

// ChangeTx is PutTx for an object that was read and then edited. The argument before is the object as it was read, or
// nil. For a claim, a volume or a storage class, only the fields in which before and object differ are written. The row
// so keeps the settings that only Go can express, such as Claim.Shared.
func (k Kind) ChangeTx(tx *raftstore.Tx, before, object json.RawMessage) (unread []string, err error) {
	if before != nil && k.rows.readChange != nil {
		k.rows.read = func(after json.RawMessage) (rowWrite, []string, error) {
			return k.rows.readChange(before, after)
		}
	}

	if err := k.check(); err != nil {
		return nil, err
	}

	o, err := identifyObject(manifest.Object{
		TypeMeta: manifest.TypeMeta{APIVersion: k.APIVersion, Kind: k.Name},
		Data:     object,
	}, k)
	if err == nil {
		err = o.preparePut()
	}
	if err == nil {
		err = o.write(tx)
	}

	if err != nil {
		return nil, err
	}

	return o.Unread, nil
}

// DeleteTx is [Tables.Delete] for one object, in a transaction. Deleting a missing object is not an error.
func (k Kind) DeleteTx(tx *raftstore.Tx, namespace, name string) error {
	if err := k.check(); err != nil {
		return err
	}
	return k.rows.table.DeleteTx(tx, k.rowKey(namespace, name))
}

func (k Kind) check() error {
	if k.store == nil {
		return &clusterparts.FieldError{Object: "Kind " + k.Name, Reason: "must come from Tables.Kind or Tables.Kinds"}
	}
	return nil
}

// rowKey is the key within the kind's table.
func (k Kind) rowKey(namespace, name string) string {
	if k.Namespaced {
		name = cmp.Or(namespace, "default") + "/" + name
	}
	if k.rows.asWritten {
		name = k.Name + "/" + name
	}
	return name
}

func (k Kind) storeKey(namespace, name string) string {
	return k.rows.table.Prefix() + k.rowKey(namespace, name)
}

func (k Kind) newObject(row raftstore.KV, written json.RawMessage) Object {
	o := Object{Name: strings.TrimPrefix(row.Key, k.Prefix), Written: written, Row: row}
	if k.Namespaced {
		o.Namespace, o.Name, _ = strings.Cut(o.Name, "/")
	}
	if k.rows.asWritten {
		o.Written = bytes.Clone(row.Value)
	}
	return o
}

// keptObject is the value under schema.ObjectKey.
type keptObject struct {
	Row    string          `json:"row"` // hashRow of the row that was derived from it
	Object json.RawMessage `json:"object"`
}

// hashRow leaves out the status, which the cluster writes, and the order of members, which depends on who last wrote
// the status. Stored objects carry the result, so it must never change.
func hashRow(row []byte) string {
	var members map[string]any
	d := json.NewDecoder(bytes.NewReader(undoResize(row)))
	d.UseNumber()
	if d.Decode(&members) == nil {
		delete(members, "status")
		row, _ = json.Marshal(members) // it was decoded
	}
	sum := sha256.Sum256(row)
	return fmt.Sprintf("%x", sum[:16])
}

// undoResize returns the row of a resized pod as it was written, and any other row as it is.
func undoResize(row []byte) []byte {
	var p workload.Pod
	if !schema.MayMention(row, "resize") || json.Unmarshal(row, &p) != nil || p.Status.Resize == nil {
		return row
	}

	written, _ := json.Marshal(p.AsWritten()) // it was decoded
	return written
}

// keepObject stores an object beside the row that the transaction has derived from it.
func keepObject(tx *raftstore.Tx, rowKey string, object json.RawMessage) error {
	row, err := tx.Get(rowKey)
	if err != nil {
		return err
	}
	data, err := encodeCompactly(keptObject{hashRow(row.Value), object})
	if err == nil {
		tx.Put(schema.ObjectKey(rowKey), data)
	}
	return err
}

// htmlEscapes undoes what makes XML and scripts up to six times as long in JSON. Its first pair steps over an escaped
// backslash.
var htmlEscapes = strings.NewReplacer(`\\`, `\\`, `\u003c`, "<", `\u003e`, ">", `\u0026`, "&")

// encodeCompactly is json.Marshal without escapes for HTML. Unlike an Encoder, it also removes those within a
// json.RawMessage.
func encodeCompactly(v any) ([]byte, error) {
	data, err := json.Marshal(v)
	return []byte(htmlEscapes.Replace(string(data))), err
}

// unpackObject returns nil unless the kept object is that of the row as it is. Whoever writes the row need not know of
// objects.
func unpackObject(row, kept raftstore.KV) json.RawMessage {
	var o keptObject
	ofEarlierRow := kept.Mod != 0 && kept.Mod < row.Create // a transaction's own writes have no revision
	if ofEarlierRow || json.Unmarshal(kept.Value, &o) != nil || o.Row != hashRow(row.Value) {
		return nil
	}
	return o.Object
}

func readRowAndObject(tx *raftstore.Tx, rowKey string) (row raftstore.KV, written json.RawMessage, err error) {
	row, err = tx.Get(rowKey)
	if err != nil {
		return row, nil, err
	}
	kept, err := tx.Get(schema.ObjectKey(rowKey))
	if errors.Is(err, raftstore.ErrNotFound) {
		return row, nil, nil
	}
	return row, unpackObject(row, kept), err
}

// dropObjects makes a table delete each row's object with the row. Pods and Claims do that themselves, since their rows
// outlast Delete.
func dropObjects[T any](t *table.Table[T]) *table.Table[T] {
	admit := t.Admit
	t.Admit = func(tx *raftstore.Tx, key string, old, v *T) error {
		err := admit(tx, key, old, v)
		if err == nil && v == nil {
			tx.Delete(schema.ObjectKey(t.Prefix() + key))
		}
		return err
	}
	return t
}
