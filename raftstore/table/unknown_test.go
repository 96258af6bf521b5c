package table

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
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

func TestUpdateDoesNotGuessTheOwnerOfUnknownMembers(t *testing.T) {
	s, ctx := oneNode(t)
	rows := New[oldSchema](s, "/t/")
	const two, twins = `{"size":1,"x":1},{"size":2,"x":2}`, `{"size":1,"x":1},{"size":2},{"size":1,"x":3}`

	for _, c := range []struct {
		stored string
		list   []oldPart
		want   string // "" for an error
	}{
		{two, []oldPart{{"", 3}}, ""},
		{two, []oldPart{{"", 2}, {"", 3}}, ""},
		{two, []oldPart{{"", 3}, {"", 4}}, ""},
		{two, []oldPart{{"", 2}}, `{"size":2,"x":2}`},
		{two, []oldPart{{"", 1}, {"", 3}}, `{"size":1,"x":1},{"size":3,"x":2}`},
		{two, []oldPart{{"", 1}, {"", 2}, {"", 1}}, two + `,{"size":1}`},
		{two, []oldPart{{"", 2}, {"", 1}, {"", 2}}, `{"size":2},` + two},
		{twins, []oldPart{{"", 1}}, ""},
		{twins, []oldPart{{"", 2}, {"", 1}}, `{"size":2},{"size":1,"x":3}`},
		{`{"x":1},{"x":1}`, []oldPart{{}}, `{"x":1}`},
		{`{"x":1},{"x":2},{"x":1}`, []oldPart{{}}, ""},
		{`{"size":1},{"size":2},{"x":3}`, []oldPart{{"", 4}, {}}, `{"size":4},{"x":3}`},
		{`{"name":"a","x":1}`, []oldPart{{"b", 0}}, `{"name":"b"}`},
		{`{"name":"a","size":1,"x":1},{"name":"a","size":2,"x":2}`, []oldPart{{"a", 2}, {"a", 3}}, ""},
	} {
		stored := `{"list":[` + c.stored + `]}`
		must[raftstore.Revision](t)(s.Put(ctx, "/t/k", []byte(stored)))
		_, err := rows.Update(ctx, "k", func(v *oldSchema) error { v.List = c.list; return nil })

		got := string(must[raftstore.KV](t)(s.Get(ctx, "/t/k")).Value)
		if errors.Is(err, ErrAmbiguousElements) != (c.want == "") || got != `{"list":[`+cmp.Or(c.want, c.stored)+`]}` {
			t.Errorf("%s changed to %v gives %s and %v; want %q", stored, c.list, got, err, c.want)
		}
	}
}

// Each element has its own x. Those that a program has removed, added, moved or edited may never swap them.
func TestElementsKeepTheirOwnMembers(t *testing.T) {
	s, _ := oneNode(t)
	rows := New[[]oldPart](s, "/t/")
	type newPart struct {
		oldPart
		X int `json:"x,omitempty"`
	}
	encode := func(v any) []byte { return must[[]byte](t)(json.Marshal(v)) }
	knownOf := func(parts []newPart) (known []oldPart) {
		for _, p := range parts {
			known = append(known, p.oldPart)
		}
		return known
	}

	for seed := range uint64(3000) {
		random := rand.New(rand.NewPCG(seed, 0))
		var before []newPart
		for i := range 2 + random.IntN(5) {
			before = append(before, newPart{oldPart{Size: 100 * (i + 1)}, i + 1})
			if seed%2 == 0 {
				before[i].Name = fmt.Sprint("n", i)
			}
		}

		after, steps := slices.Clone(before), 1+random.IntN(3)
		for step := range steps {
			i, j := random.IntN(len(after)), random.IntN(len(after))
			switch action := random.IntN(4); {
			case action == 0 && len(after) > 1:
				after = slices.Delete(after, i, i+1)
			case action == 1:
				after = slices.Insert(after, i, newPart{oldPart: oldPart{Size: 1000 * (step + 1)}})
			case action == 2:
				after[i], after[j] = after[j], after[i]
			default:
				after[i].Size++
			}
		}

		var got []newPart
		merged, err := rows.core.keepUnknownMembers(encode(before), encode(knownOf(before)), encode(knownOf(after)))
		if errors.Is(err, ErrAmbiguousElements) && steps > 1 {
			continue
		}
		if err != nil || json.Unmarshal(merged, &got) != nil {
			t.Fatalf("seed %d: %v changed to %v: %v", seed, before, after, err)
		}

		differences := 0
		for i := range min(len(before), len(after)) {
			if before[i] != after[i] {
				differences++
			}
		}
		looksLikeAnEdit := steps > 1 && len(before) == len(after) && differences == 1
		if !slices.Equal(got, after) && !looksLikeAnEdit {
			t.Fatalf("seed %d: %v changed to %v gives %v", seed, before, after, got)
		}
	}
}

func TestUnchangedRowIsWrittenOnlyForANewLifetime(t *testing.T) {
	s, ctx := oneNode(t)
	rows := New[int](s, "/t/")
	lease := must[raftstore.LeaseInfo](t)(s.GrantLease(ctx, 0, time.Hour)).ID
	holds, fails := raftstore.If(raftstore.Absent("other")), raftstore.If(raftstore.Absent("/t/k"))
	hour, onLease := raftstore.TTL(time.Hour), raftstore.OnLease(lease)

	for name, c := range map[string]struct {
		put, update raftstore.WriteOption
		isWritten   bool
		want        error
	}{
		"a fence":             {holds, holds, false, nil},
		"a lost fence":        {holds, fails, false, raftstore.ErrConflict},
		"a wrong revision":    {holds, raftstore.IfRevision(1 << 40), false, raftstore.ErrConflict},
		"a fence with expiry": {hour, holds, false, nil},
		"a fence on a lease":  {onLease, holds, false, nil},
		"the same lease":      {onLease, onLease, false, nil},
		"a new lease":         {holds, onLease, true, nil},
		"no lease":            {onLease, raftstore.OnLease(0), true, nil},
		"a TTL":               {hour, hour, true, nil},
		"a kept TTL":          {hour, raftstore.KeepTTL(), false, nil},
		"a cleared TTL":       {hour, raftstore.NoTTL(), true, nil},
		"no TTL to clear":     {holds, raftstore.NoTTL(), false, nil},
	} {
		must[raftstore.Revision](t)(rows.Delete(ctx, "k"))
		rev := must[raftstore.Revision](t)(rows.Put(ctx, "k", 1, c.put))
		_, err := rows.Update(ctx, "k", func(*int) error { return nil }, c.update)
		if isWritten := s.Revision() != rev; isWritten != c.isWritten || !errors.Is(err, c.want) {
			t.Errorf("%s: written %v, error %v", name, isWritten, err)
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
