package storage

import (
	"bytes"
	"encoding/json"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The rows that the API server has of its own.
const (
	WholePrefix = kube.Prefix + "objects/" // resource.group/namespace/name follows
	SidePrefix  = keys.Sides               // the store key of a row follows
)

type wholeRow struct {
	Metadata *metav1.ObjectMeta `json:"metadata"`
	Object   json.RawMessage    `json:"object"` // its other members
}

func (r *wholeRow) readMember(d *kube.Decoder, name []byte) bool {
	switch string(name) {
	case "metadata":
		r.Metadata = new(metav1.ObjectMeta)
		return d.Meta(r.Metadata)
	case "object":
		return d.Raw(&r.Object)
	}
	return false
}

// Whole returns the view of a resource that the cluster has no rows for.
func Whole(resource schema.GroupResource) *kube.View { return newWholeView(resource, false) }

// WholeWithUID is [Whole] for a kind whose Prepare chooses the UID, because a new object has to contain its own UID.
func WholeWithUID(resource schema.GroupResource) *kube.View { return newWholeView(resource, true) }

func newWholeView(resource schema.GroupResource, storesUID bool) *kube.View {
	prefix := WholePrefix + resource.String() + "/"
	return &kube.View{
		Name: prefix, Prefixes: []string{prefix}, Names: NamesBelow(prefix),
		Read: func(r kube.Reader, name kube.Name) (*kube.Entry, error) {
			kv, found := r.Get(prefix + name.String())
			if !found {
				return nil, nil
			}

			var row wholeRow
			err := kube.DecodeRow(kv.Value, &row, (*wholeRow).readMember)
			if err != nil || row.Metadata == nil || !bytes.HasPrefix(row.Object, []byte("{")) {
				return nil, nil //nolint:nilerr // one row must not fail the lists
			}

			row.Metadata.Namespace = name.Namespace
			row.Metadata.Name = name.Name
			if !storesUID {
				row.Metadata.UID = kube.UID(kv.Key, kv.Create, "")
			}

			return kube.NewEntry(row.Metadata, kv.Mod, row.Object), nil
		},
		Write: func(tx *raftstore.Tx, c *kube.Change) error {
			key := prefix + c.Name.String()
			if c.Remove {
				tx.Delete(key)
				return nil
			}

			meta := withoutIdentity(*kube.MetaOf(c.New))
			if storesUID {
				meta.UID = c.New.GetUID()
			}

			tx.Put(key, encodeWhole(meta, c.New))
			return nil
		},
	}
}

func encodeWhole(meta *metav1.ObjectMeta, o *kube.Object) []byte {
	return kube.Encode(map[string]any{"metadata": meta, "object": kube.Without(o, "metadata")})
}

// PutBodyTx stores an object in the row of a [Whole] view, with the metadata of the entry that was read from that row.
func PutBodyTx(tx *raftstore.Tx, rowKey string, read *kube.Entry, o *kube.Object) {
	tx.Put(rowKey, encodeWhole(withoutIdentity(*read.Meta), o))
}

// Links has an object for each one that the API has given owners, or that waits for its dependents. So the garbage
// collector need not read all objects. A link has the other's namespace, owners and finalizer.
var Links = Whole(schema.GroupResource{Resource: "links"})

// NameLink returns the name of an object's link, "resource.group|name".
func NameLink(resource schema.GroupResource, object kube.Name) kube.Name {
	return kube.Name{Namespace: object.Namespace, Name: resource.String() + "|" + object.Name}
}

// withoutIdentity leaves out what follows from a row's key and revisions.
func withoutIdentity(meta metav1.ObjectMeta) *metav1.ObjectMeta {
	meta.Namespace, meta.Name, meta.UID, meta.ResourceVersion = "", "", "", ""
	return &meta
}

// NamesBelow returns the Names of a view whose keys are one of the prefixes, and then namespace/name or the name.
func NamesBelow(prefixes ...string) func(kube.Reader, string) []kube.Name {
	return func(_ kube.Reader, key string) []kube.Name {
		for _, prefix := range prefixes {
			if rest, found := strings.CutPrefix(key, prefix); found {
				return []kube.Name{kube.ParseName(rest)}
			}
		}
		return nil
	}
}

// Side has what a row of the cluster's cannot hold of its object. It is written in the transaction of the row.
type Side struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	// Puts is the row's KV.Version once the transaction is done. If the row has another, somebody else has written it
	// since.
	Puts uint64 `json:"puts,omitempty"`
	// Rest is the view's own.
	Rest json.RawMessage `json:"rest,omitempty"`

	Revision raftstore.Revision `json:"-"` // 0 if there is no side row
}

// ReadSide returns the side row of a row, or an empty Side, with the object's name and UID in its Metadata.
func ReadSide(r kube.Reader, row raftstore.KV, name kube.Name) (s Side) {
	kv, found := r.Get(SidePrefix + row.Key)
	ofEarlierRow := kv.Mod != 0 && kv.Mod < row.Create
	if found && !ofEarlierRow && s.decode(kv.Value) == nil {
		s.Revision = kv.Mod
	}
	s.Metadata.Namespace = name.Namespace
	s.Metadata.Name = name.Name
	s.Metadata.UID = kube.UID(row.Key, row.Create, "")
	return s
}

// IsBeingDeleted reports whether the object of a row has a deletionTimestamp. side is its side row, and may be zero.
func IsBeingDeleted(row, side raftstore.KV) bool {
	if side.Mod < row.Create || !keys.MayMention(side.Value, "deletionTimestamp") {
		return false
	}

	var s Side
	return s.decode(side.Value) == nil && s.Metadata.DeletionTimestamp != nil
}

func (s *Side) decode(row []byte) error { return kube.DecodeRow(row, s, (*Side).readMember) }

func (s *Side) readMember(d *kube.Decoder, name []byte) bool {
	switch string(name) {
	case "metadata":
		return d.Meta(&s.Metadata)
	case "puts":
		return d.Value(&s.Puts)
	case "rest":
		return d.Raw(&s.Rest)
	}
	return false
}

// PutTx stores the side row beside a row.
func (s Side) PutTx(tx *raftstore.Tx, rowKey string) {
	s.Metadata = *withoutIdentity(s.Metadata)
	tx.Put(SidePrefix+rowKey, s.encode())
}

// encode returns what package json would, without compacting the parts that are encoded already.
func (s Side) encode() []byte {
	members := map[string]any{"metadata": &s.Metadata}
	if s.Puts > 0 {
		members["puts"] = s.Puts
	}
	if len(s.Rest) > 0 {
		members["rest"] = s.Rest
	}

	return kube.Encode(members)
}
