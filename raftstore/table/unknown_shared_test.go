package table

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

// item omits each kind of empty field.
type item struct {
	ID    int       `json:"id"`
	Name  string    `json:"name,omitempty"`
	Note  string    `json:"note,omitempty"`
	Done  bool      `json:"done,omitempty"`
	Limit *int      `json:"limit,omitempty"`
	Tags  []string  `json:"tags,omitempty"`
	At    time.Time `json:"at,omitzero"`
	Main  oldPart   `json:"main,omitzero"`
	Items []item    `json:"items,omitempty"`
}

func TestUpdateFailsOnlyIfMembersAreAtRisk(t *testing.T) {
	s, ctx := oneNode(t)
	rows := New[[]item](s, "/t/")
	const three = `{"id":1,"x":1},{"id":2,"x":1},{"id":3,"x":1}`

	for name, c := range map[string]struct{ stored, updated, want string }{ // want is "" for an error
		"omitted members": {
			`{"id":1,"note":"","done":false,"limit":null,"tags":[]},{"id":2,"at":"0001-01-01T00:00:00Z","main":{"size":0}}`,
			`{"id":5},{"id":6},{"id":7}`, `{"id":5},{"id":6},{"id":7}`,
		},
		"an omitted member beside shared ones": {
			`{"id":1,"note":"","x":1},{"id":2,"note":"a","x":1}`, `{"id":5,"note":"b"},{"id":6}`,
			`{"id":5,"note":"b","x":1},{"id":6,"x":1}`,
		},
		"an unknown member that is empty": {`{"id":1,"x":0},{"id":2}`, `{"id":5},{"id":6}`, ""},
		"an unknown member in an omitted one": {
			`{"id":1,"main":{"size":0,"x":1}},{"id":2,"main":{"size":0}}`, `{"id":5},{"id":6}`, "",
		},
		"edits":            {three, `{"id":5},{"id":2},{"id":6}`, `{"id":5,"x":1},{"id":2,"x":1},{"id":6,"x":1}`},
		"edit and removal": {three, `{"id":2},{"id":6}`, `{"id":2,"x":1},{"id":6,"x":1}`},
		"edit and append":  {three, `{"id":1},{"id":2},{"id":5},{"id":6}`, ""},
		"shift and append": {three, `{"id":2},{"id":3},{"id":4}`, ""},
		"edits beside an element without members": {
			`{"id":1,"x":1},{"id":2},{"id":3,"x":1}`, `{"id":5},{"id":2},{"id":6}`,
			`{"id":5,"x":1},{"id":2},{"id":6,"x":1}`,
		},
		"edits and a new name": {
			`{"id":1,"name":"a","x":1},{"id":2,"name":"a","x":1}`,
			`{"id":4,"name":"b"},{"id":5,"name":"a"},{"id":6,"name":"a"}`,
			`{"id":4,"name":"b"},{"id":5,"name":"a","x":1},{"id":6,"name":"a","x":1}`,
		},
		"twins that are spelled otherwise": {`{"id":1,"x":1},{"ID":1,"x":1}`, `{"id":1}`, `{"id":1,"x":1}`},
		"a third twin with members":        {`{"id":1},{"ID":1},{"id":1,"x":1}`, `{"id":1}`, ""},
		"nested arrays": {
			`{"id":1,"items":[{"id":3,"x":1}]},{"id":2,"items":[{"id":4,"x":1},{"id":5,"x":1}]}`,
			`{"id":6,"items":[{"id":3}]},{"id":7,"items":[{"id":8},{"id":9}]}`,
			`{"id":6,"items":[{"id":3,"x":1}]},{"id":7,"items":[{"id":8,"x":1},{"id":9,"x":1}]}`,
		},
		"nested arrays that have changed places": {
			`{"id":1,"items":[{"id":3,"name":"a","x":1}]},{"id":2,"items":[{"id":4,"name":"b","x":1}]}`,
			`{"id":7,"items":[{"id":4,"name":"b"}]},{"id":6,"items":[{"id":3,"name":"a"}]}`, "",
		},
	} {
		stored := "[" + c.stored + "]"
		if _, err := s.Put(ctx, "/t/k", []byte(stored)); err != nil {
			t.Fatal(err)
		}

		_, err := rows.Update(ctx, "k", func(v *[]item) error {
			*v = nil
			return json.Unmarshal([]byte("["+c.updated+"]"), v)
		})
		want := "[" + c.want + "]"
		if c.want == "" {
			want = stored
		}

		kv, _ := s.Get(ctx, "/t/k")
		if errors.Is(err, ErrAmbiguousElements) != (c.want == "") || string(kv.Value) != want {
			t.Errorf("%s: got %s and %v; want %q", name, kv.Value, err, c.want)
		}
		if err != nil && !strings.Contains(err.Error(), "Put") {
			t.Errorf("%s: the error names no remedy: %v", name, err)
		}
	}
}

// fullItem is item in a version of the program that omits nothing, and has a further field.
type fullItem struct {
	ID    int        `json:"id"`
	Note  string     `json:"note"`
	Items []fullItem `json:"items"`
	X     int        `json:"x,omitempty"`
}

// itemGenerator makes arrays of two levels, and changes them as a program would. No two elements ever look alike.
type itemGenerator struct {
	*rand.Rand
	lastID int
}

func (g *itemGenerator) newID() int {
	g.lastID++
	return g.lastID
}

func (g *itemGenerator) generate(depth int, x func(depth int) int) (items []fullItem) {
	for range 1 + g.IntN(4) {
		it := fullItem{ID: g.newID(), Note: []string{"", "n"}[g.IntN(2)], X: x(depth)}
		if depth > 0 {
			it.Items = g.generate(depth-1, x)
		}
		items = append(items, it)
	}
	return items
}

// change takes up to three steps in each array. A step is 'e' (edit), 'r' (remove), 'm' (move) or 'i' (insert).
func (g *itemGenerator) change(items []fullItem, steps string) []fullItem {
	items = slices.Clone(items)
	for range min(g.IntN(4), 3*len(items)) {
		i, j := g.IntN(len(items)), g.IntN(len(items))
		switch step := steps[g.IntN(len(steps))]; {
		case step == 'e':
			items[i].ID, items[i].Items = g.newID(), g.change(items[i].Items, steps)
		case step == 'r' && len(items) > 1:
			items = slices.Delete(items, i, i+1)
		case step == 'm':
			items[i], items[j] = items[j], items[i]
		case step == 'i':
			items = slices.Insert(items, i, fullItem{ID: g.newID()})
		}
	}
	return items
}

// The oracle makes the same change with the type that knows all members. No case both removes and inserts while
// members are unknown, since that can look exactly like an edit.
func TestRandomChangesKeepMembersOrFail(t *testing.T) {
	s, _ := oneNode(t)
	rows := New[[]item](s, "/t/")
	encode := func(v any) []byte { return must[[]byte](t)(json.Marshal(v)) }
	knownOf := func(items []fullItem) []byte {
		return must[[]byte](t)(json.Marshal(rows.core.knownPartOf(items)))
	}
	none, shared := func(int) int { return 0 }, func(depth int) int { return 1 + depth }

	for _, c := range []struct {
		name, steps string
		x           func(depth int) int // nil for members that differ
		maxDepth    int
		mayFail     bool
	}{
		{"none", "ermi", none, 1, false},
		{"shared", "e", shared, 1, false},
		{"shared", "er", shared, 0, false},
		{"shared", "erm", shared, 1, true},
		{"shared", "emi", shared, 1, true},
		{"differing", "rm", nil, 1, false},
		{"differing", "mi", nil, 1, false},
		{"differing", "er", nil, 1, true},
		{"differing", "emi", nil, 1, true},
	} {
		t.Run(fmt.Sprint(c.name, "/", c.steps), func(t *testing.T) {
			for seed := range uint64(500) {
				g, x := itemGenerator{Rand: rand.New(rand.NewPCG(seed, 0))}, c.x
				if x == nil {
					x = func(int) int { return g.IntN(3) }
				}

				before := g.generate(g.IntN(c.maxDepth+1), x)
				after := g.change(before, c.steps)
				merged, err := rows.core.keepUnknownMembers(encode(before), knownOf(before), knownOf(after))
				if c.mayFail && errors.Is(err, ErrAmbiguousElements) {
					continue
				}

				var got []fullItem
				if err != nil || json.Unmarshal(merged, &got) != nil || !reflect.DeepEqual(got, after) {
					t.Fatalf("seed %d: %v changed to %v gives %v, %v", seed, before, after, got, err)
				}
			}
		})
	}
}
