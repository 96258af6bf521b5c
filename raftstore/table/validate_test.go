package table

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

var errNegative = errors.New("is negative")

type (
	checkedByValue   struct{ N int }
	checkedByPointer struct{ N int }
)

func (c checkedByValue) Validate() error {
	if c.N < 0 {
		return errNegative
	}
	return nil
}

func (c *checkedByPointer) Validate() error { return checkedByValue(*c).Validate() }

func TestWritesRefuseInvalidValues(t *testing.T) {
	s, _ := oneNode(t)
	expectRefusal(t, s, New[checkedByValue](s, "/a/"), checkedByValue{}, checkedByValue{-1})
	expectRefusal(t, s, New[checkedByPointer](s, "/b/"), checkedByPointer{}, checkedByPointer{-1})
	expectRefusal(t, s, New[*checkedByValue](s, "/c/"), nil, &checkedByValue{-1})
	expectRefusal(t, s, New[*checkedByPointer](s, "/d/"), nil, &checkedByPointer{-1})
	expectRefusal[any](t, s, New[any](s, "/e/"), nil, checkedByValue{-1})

	coded := New[checkedByValue](s, "/f/")
	coded.Codec.Encode = func(checkedByValue) ([]byte, error) { return []byte("{}"), nil }
	expectRefusal(t, s, coded, checkedByValue{}, checkedByValue{-1})

	admitted := New[checkedByValue](s, "/g/")
	admitted.Admit = func(_ *raftstore.Tx, _ string, _, v *checkedByValue) error { v.N = -v.N; return nil }
	expectRefusal(t, s, admitted, checkedByValue{-1}, checkedByValue{1})
}

func expectRefusal[T any](t *testing.T, s *raftstore.Store, rows *Table[T], good, bad T) {
	t.Helper()
	ctx, spoil := t.Context(), func(v *T) error { *v = bad; return nil }
	rev := must[raftstore.Revision](t)(rows.Put(ctx, "k", good))

	_, put := rows.Put(ctx, "k", bad)
	_, update := rows.Update(ctx, "k", spoil)
	_, putTx := s.Update(ctx, func(tx *raftstore.Tx) error { return rows.PutTx(tx, "k", bad) })
	_, updateTx := s.Update(ctx, func(tx *raftstore.Tx) error { return rows.UpdateTx(tx, "k", spoil) })

	for i, err := range []error{put, update, putTx, updateTx} {
		if !errors.Is(err, errNegative) || s.Revision() != rev {
			t.Errorf("write %d: %v, at revision %d after %d", i, err, s.Revision(), rev)
		}
	}
}

func TestStoredInvalidRowsCanBeCorrected(t *testing.T) {
	s, ctx := oneNode(t)
	rows, lax := New[checkedByValue](s, "/t/"), New[checkedByValue](s, "/t/")
	lax.SkipValidation = true

	must[raftstore.Revision](t)(lax.Put(ctx, "gone", checkedByValue{-1}))
	must[raftstore.Revision](t)(rows.Delete(ctx, "gone"))
	must[raftstore.Revision](t)(lax.Put(ctx, "k", checkedByValue{-1}))

	for _, c := range []struct {
		set, stored int
		err         error
	}{{-1, -1, nil}, {-2, -1, errNegative}, {1, 1, nil}} {
		_, err := rows.Update(ctx, "k", func(v *checkedByValue) error { v.N = c.set; return nil })
		row := must[Row[checkedByValue]](t)(rows.Get(ctx, "k"))
		if !errors.Is(err, c.err) || row.Value.N != c.stored {
			t.Errorf("setting %d: %v, and the row has %d", c.set, err, row.Value.N)
		}
	}
}

func TestWritesCheckNestedValuesOfTheParts(t *testing.T) {
	type row struct {
		Own      checkedByValue
		Text     string
		Services map[string][]clusterparts.Service
		Selector clusterparts.Selector
		Labels   clusterparts.Labels
		Next     *row
	}

	s, ctx := oneNode(t)
	rows, coded := New[row](s, "/t/"), New[row](s, "/t/")
	coded.Codec.Encode = func(r row) ([]byte, error) { return json.Marshal(r.Services) }

	cycle := &row{}
	cycle.Next = cycle
	must[raftstore.Revision](t)(coded.Put(ctx, "k", *cycle))
	must[raftstore.Revision](t)(rows.Put(ctx, "k", row{Own: checkedByValue{-1}, Text: "\xff"}))

	rounded := map[string][]clusterparts.Service{"": {{Namespace: "a", Name: "b", Headless: true, Affinity: 15e8}}}
	for _, c := range []struct {
		rows *Table[row]
		row  row
		path string
	}{
		{rows, row{Services: rounded}, "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{coded, row{Services: rounded}, "spec.sessionAffinityConfig.clientIP.timeoutSeconds"},
		{rows, row{Selector: *must[*clusterparts.Selector](t)(clusterparts.ParseSelector("a"))}, "Selector"},
		{rows, row{Next: &row{Labels: clusterparts.Labels{"\xff": ""}}}, "Next.Labels"},
	} {
		_, err := c.rows.Put(ctx, "k", c.row)
		if fault, ok := errors.AsType[*clusterparts.FieldError](err); !ok || fault.Path != c.path {
			t.Errorf("got %v, want a fault of %s", err, c.path)
		}
	}

	_, err := rows.Put(ctx, "k", row{Services: map[string][]clusterparts.Service{"": {{Name: "?"}}}})
	if !errors.Is(err, ErrUndecodable) || !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("a value that is invalid and does not decode: %v", err)
	}
}

func TestValidationSkipsPlainData(t *testing.T) {
	type row struct {
		Counts map[int][]int
		Next   *row
		Extra  any
	}

	rows, large := NewOn[row](nil, "/t/"), row{Counts: map[int][]int{}}
	for i := range 1000 {
		large.Counts[i] = []int{i}
	}

	var err error
	if n := testing.AllocsPerRun(5, func() { err = rows.core.validateValue("k", &large) }); err != nil || n > 100 {
		t.Errorf("%v, with %v allocations", err, n)
	}

	large.Next = &row{Extra: [1]clusterparts.Labels{{"\xff": ""}}}
	if rows.core.validateValue("k", &large) == nil {
		t.Error("a part's value in an interface is not checked")
	}
}
