package table

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

type oldPart struct {
	Name string `json:"name,omitempty"`
	Size int    `json:"size,omitempty"`
}

type oldSchema struct {
	N     int                `json:"n,omitempty"`
	Main  oldPart            `json:"main,omitzero"`
	List  []oldPart          `json:"list,omitempty"`
	ByKey map[string]oldPart `json:"byKey,omitempty"`
}

// UnmarshalJSON also reads N under the name "count".
func (s *oldSchema) UnmarshalJSON(b []byte) error {
	type Plain oldSchema
	return json.Unmarshal(b, &struct {
		*Plain
		Count *int `json:"count"`
	}{(*Plain)(s), &s.N})
}

func TestUpdateKeepsUnknownMembers(t *testing.T) {
	s, ctx := oneNode(t)
	rows := New[oldSchema](s, "/t/")
	for _, c := range []struct {
		stored, want string
		change       func(*oldSchema)
	}{
		{`{"n":1,"x":12345678901234567891}`, `{"n":2,"x":12345678901234567891}`, func(v *oldSchema) { v.N++ }},
		{`{"x":null, "n":1}`, `{"x":null, "n":1}`, func(*oldSchema) {}},
		{`{"N":1,"x":1}`, `{"x":1}`, func(v *oldSchema) { v.N = 0 }},
		{`{"count":1,"x":1}`, `{"x":1}`, func(v *oldSchema) { v.N = 0 }},
		{`{"main":{"x":1}}`, `{"main":{"size":1,"x":1}}`, func(v *oldSchema) { v.Main.Size++ }},
		{`{"byKey":{"a":{"x":1},"b":{"x":2}}}`, `{"byKey":{"b":{"x":2}}}`, func(v *oldSchema) { delete(v.ByKey, "a") }},
		{`{"list":[{"size":1,"x":1},{"size":2}]}`, `{"list":[{"size":2},{"size":1,"x":1}]}`, func(v *oldSchema) { slices.Reverse(v.List) }},
		{`{"list":[{"x":1},{"x":2}]}`, `{"list":[{"size":1,"x":1},{"x":2}]}`, func(v *oldSchema) { v.List[0].Size++ }},
		{
			`{"list":[{"name":"a","x":1},{"name":"b","x":2}]}`, `{"list":[{"name":"b","size":1,"x":2},{"name":"c"}]}`,
			func(v *oldSchema) { v.List = []oldPart{{"b", 1}, {"c", 0}} },
		},
	} {
		rev := must[raftstore.Revision](t)(s.Put(ctx, "/t/k", []byte(c.stored)))
		must[raftstore.Revision](t)(rows.Update(ctx, "k", func(v *oldSchema) error { c.change(v); return nil }))
		kv := must[raftstore.KV](t)(s.Get(ctx, "/t/k"))
		if string(kv.Value) != c.want || (kv.Mod == rev) != (c.stored == c.want) {
			t.Errorf("%s became %s after %d writes, want %s", c.stored, kv.Value, kv.Mod-rev, c.want)
		}
	}
}

func TestWritesRefuseUndecodableValues(t *testing.T) {
	type value struct{ S fmt.Stringer }
	s, ctx := oneNode(t)
	rows, bad := New[value](s, "/t/"), value{time.Second}
	rev := must[raftstore.Revision](t)(rows.Put(ctx, "k", value{}))
	_, put := rows.Put(ctx, "k", bad)

	_, update := rows.Update(ctx, "k", func(v *value) error { *v = bad; return nil })
	_, putTx := s.Update(ctx, func(tx *raftstore.Tx) error { return rows.PutTx(tx, "k", bad) })
	for i, err := range []error{put, update, putTx} {
		if !errors.Is(err, ErrUndecodable) || !errors.As(err, new(*json.UnmarshalTypeError)) {
			t.Errorf("write %d: %v", i, err)
		}
	}

	if s.Revision() != rev || rows.Stats() != (Stats{}) {
		t.Errorf("revision %d after %d, %+v", s.Revision(), rev, rows.Stats())
	}
}

func TestWritesStoreWhatTheCodecEncoded(t *testing.T) {
	s, ctx := oneNode(t)
	for name, decode := range map[string]func([]byte, *string) error{
		"none":     nil,
		"in place": func(b []byte, v *string) error { *v = string(b); clear(b); return nil },
	} {
		rows := New[string](s, "/t/")
		rows.Codec = Codec[string]{Encode: func(v string) ([]byte, error) { return []byte(v), nil }, Decode: decode}
		must[raftstore.Revision](t)(rows.Put(ctx, name, "not JSON"))
		if kv := must[raftstore.KV](t)(s.Get(ctx, "/t/"+name)); string(kv.Value) != "not JSON" {
			t.Errorf("decoder %s: stored %q", name, kv.Value)
		}
	}
}
