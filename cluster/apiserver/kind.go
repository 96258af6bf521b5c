package apiserver

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/crd"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/tablekind"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Kind describes a table of the application that is served as a kind of the API, for Config.Kinds. [KindOf] makes a
// Kind, whose fields may then be changed.
type Kind struct {
	// Plural is the name of the resource in paths and roles. Default: the regular English plural of the kind, in lower
	// case.
	Plural string
	// ShortNames are further names of the resource for kubectl. Default: none.
	ShortNames []string
	// Namespaced means that a row's key is namespace/name, and that the rows are deleted with their namespace. A row
	// whose key has no slash is shown in the namespace "default". If Namespaced is false, a row's key is its name. Rows
	// with more slashes in their keys are not shown. KindOf sets Namespaced for a *workload.Table.
	Namespaced bool

	apiVersion, name string
	rows             *tablekind.Rows // nil if KindOf got no table
	hasPods          bool
}

// Table is a *table.Table[T] or a *workload.Table[T].
type Table[T any] interface {
	PutTx(tx *raftstore.Tx, key string, v T, opts ...raftstore.WriteOption) error
}

// KindOf returns a Kind that shows each row of a table in the node's store as an object. The object's spec is the row,
// as encoding/json encodes it:
//
//	apiserver.KindOf(rooms, "game.example/v1", "Room")
//
// Writes through the API go through the table, so the table's Codec and Admit apply. The objects of a *workload.Table
// also have a status. KindOf does not check its arguments; [Open] reports invalid arguments.
func KindOf[T any](rows Table[T], apiVersion, kind string) Kind {
	k := Kind{apiVersion: apiVersion, name: kind}
	t, _ := rows.(*table.Table[T])
	if owned, _ := rows.(*workload.Table[T]); owned != nil {
		t = owned.Table
		k.Namespaced = true
		k.hasPods = true
	}

	if t == nil {
		return k
	}

	k.rows = &tablekind.Rows{
		Prefix: t.Prefix(), Type: reflect.TypeFor[T](), Delete: t.DeleteTx,
		Decode: func(data []byte, value any) error {
			if t.Codec.Decode == nil {
				return json.Unmarshal(data, value)
			}
			return t.Codec.Decode(data, value.(*T))
		},
		Create: func(tx *raftstore.Tx, key string, value any) error { return t.PutTx(tx, key, *value.(*T)) },
		Update: func(tx *raftstore.Tx, key string, edit func(any)) error {
			return t.UpdateTx(tx, key, func(value *T) error { edit(value); return nil })
		},
	}

	return k
}

func (k Kind) namedType() *kube.Type {
	kind := schema.FromAPIVersionAndKind(k.apiVersion, k.name)
	singular := strings.ToLower(k.name)
	return &kube.Type{
		GroupVersionKind: kind,
		Plural:           cmp.Or(k.Plural, pluralOf(singular)),
		Singular:         singular,
		ListKind:         k.name + "List",
		ShortNames:       slices.Clone(k.ShortNames),
		Namespaced:       k.Namespaced,
	}
}

// pluralOf knows "matches" and "keys", which apimachinery's guess does not.
func pluralOf(noun string) string {
	endsIn := func(suffixes ...string) bool {
		return slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(noun, suffix) })
	}

	if endsIn("s", "x", "z", "ch", "sh") {
		return noun + "es"
	}
	if endsIn("y") && !endsIn("ay", "ey", "oy", "uy") {
		return noun[:len(noun)-1] + "ies"
	}

	return noun + "s"
}

// findFault returns "" if the kind can be served beside those types, and beside the tables with those prefixes.
func (k Kind) findFault(served kube.Catalog, prefixes []string) string {
	t := k.namedType()
	if k.rows == nil || !strings.HasSuffix(k.rows.Prefix, "/") {
		return "must be the KindOf a valid *table.Table or *workload.Table"
	}
	if !crd.IsGroup(t.Group) || !crd.IsName(t.Version) {
		return fmt.Sprintf(`has the apiVersion %.80q; must be like "game.example/v1"`, k.apiVersion)
	}

	if rival := crd.FindRival(served, t); rival != nil {
		return fmt.Sprintf("shares a name with %s", rival.GroupResource())
	}

	for _, name := range append([]string{t.Singular, t.Plural}, t.ShortNames...) {
		if !crd.IsName(name) {
			return fmt.Sprintf("has the name %.80q, which %s", name, crd.NameRule)
		}
	}

	for _, taken := range prefixes {
		if strings.HasPrefix(taken, k.rows.Prefix) || strings.HasPrefix(k.rows.Prefix, taken) {
			return fmt.Sprintf("has the prefix %.80q, which overlaps %q", k.rows.Prefix, taken)
		}
	}

	return ""
}
