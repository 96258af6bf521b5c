package mvcc

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestQueryAgainstNaive compares queries, in transactions and on views, with the naive model of etcd's Range.
func TestQueryAgainstNaive(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		s, n := New(), newNaive()
		if _, err := s.ApplyGroup(1, 1, Group{Version: 1, Seq: 1}, nil); err != nil {
			r.Fatal(err)
		}

		run := func(seq uint64, tx *Txn) (out Outcome) {
			g := Group{Version: FirstVersion, Session: 1, Seq: seq}
			op := EncodeTxn(tx)
			for i, b := range op { // without its length
				if b < 0x80 {
					g.Ops = [][]byte{op[i+1:]}
					break
				}
			}

			if _, err := s.ApplyGroup(seq, 1, g, func(_ int, o Outcome) { out = o }); err != nil || out.Status != OK {
				r.Fatal(out.Status, err)
			}

			return out
		}

		puts := rapid.SliceOfN(rapid.IntRange(0, 19), 0, 50).Draw(r, "puts")
		for i, k := range puts {
			key, value := fmt.Sprintf("%c%d", 'a'+k%3, k), []byte(fmt.Sprint(k*7%5))
			run(uint64(i+1), &Txn{Then: []Op{{Kind: PutKey, Key: key, Value: value}}})

			next := map[string]nkey{}
			for k, v := range n.now() {
				next[k] = v
			}

			v := nkey{string(value), n.rev() + 1, n.rev() + 1, 1, 0, 0}
			if old, ok := next[key]; ok {
				v.create, v.count = old.create, old.count+1
			}

			next[key] = v
			n.revs = append(n.revs, next)
		}

		bound := rapid.OneOf(rapid.Just(uint64(0)), rapid.Uint64Range(0, n.rev()+2))
		span := rapid.SampledFrom([]Span{
			{Inf: true}, {Lo: "a1", Hi: "c"}, {Lo: "b", Inf: true}, PrefixSpan("a"), KeySpan("a0"), {Lo: "c", Hi: "a"},
		})
		for i := range 10 {
			o := Op{
				Kind:  GetKey,
				Span:  span.Draw(r, "span"),
				Limit: rapid.IntRange(0, 6).Draw(r, "limit"),
				Query: &Query{
					At:        rapid.Uint64Range(0, n.rev()).Draw(r, "at"),
					MinMod:    bound.Draw(r, "min mod"),
					MaxMod:    bound.Draw(r, "max mod"),
					MinCreate: bound.Draw(r, "min create"),
					MaxCreate: bound.Draw(r, "max create"),
					By:        SortBy(rapid.IntRange(0, int(lastSortBy)).Draw(r, "by")),
					Order:     Order(rapid.IntRange(0, int(lastOrder)).Draw(r, "order")),
					CountOnly: rapid.IntRange(0, 9).Draw(r, "count only") == 0,
				},
			}
			if rapid.Bool().Draw(r, "unfiltered") {
				o.Query.MinMod, o.Query.MaxMod, o.Query.MinCreate, o.Query.MaxCreate = 0, 0, 0, 0
			}

			at := o.Query.At
			if at == 0 {
				at = n.rev()
			}

			kvs, count, more := n.query(n.revs[at-1], o)
			// Ties in the sort order are broken as in etcd's algorithm, in the model too.
			want := fmt.Sprint(count, more, kvs)

			show := func(read []Version, count int, more bool) string {
				var out []string
				for _, v := range read {
					out = append(out, fmt.Sprint(v.Key(), nkeyOf(v)))
				}
				return fmt.Sprint(count, more, out)
			}

			res := run(uint64(len(puts)+i+1), &Txn{Then: []Op{o}}).Res.Ops[0]
			if got := show(res.Read, res.Count, res.More); got != want {
				r.Fatalf("%+v %+v:\n got %s\nwant %s", o.Span, *o.Query, got, want)
			}

			a := s.View().Query(o.Span, at, o.Limit, false, o.Query)
			if got := show(a.Read, a.Count, a.More); got != want {
				r.Fatalf("view, %+v %+v:\n got %s\nwant %s", o.Span, *o.Query, got, want)
			}
		}
	})
}

// TestCheckAgainstNaive compares Check's detection of double writes with an enumeration of all branches.
func TestCheckAgainstNaive(t *testing.T) {
	keys := []string{"a", "b", "c"}
	rapid.Check(t, func(r *rapid.T) {
		var draw func(depth int) *Txn
		ops := func(depth int) (out []Op) {
			for range rapid.IntRange(0, 2).Draw(r, "ops") {
				key := rapid.SampledFrom(keys).Draw(r, "key")
				switch rapid.IntRange(0, 3).Draw(r, "kind") {
				case 0:
					out = append(out, Op{Kind: PutKey, Key: key})
				case 1:
					out = append(out, Op{Kind: DeleteKey, Span: KeySpan(key)})
				case 2:
					out = append(out, Op{Kind: DeleteKey, Span: Span{Lo: key, Inf: true}})
				default:
					if depth < 2 {
						out = append(out, Op{Kind: Nested, Txn: draw(depth + 1)})
					}
				}
			}

			return out
		}

		draw = func(depth int) *Txn { return &Txn{Then: ops(depth), Else: ops(depth)} }
		tx := draw(0)

		// All writes that can happen together, for each choice of branches.
		var ways func(t *Txn) [][]Op
		ways = func(t *Txn) (all [][]Op) {
			for _, branch := range [][]Op{t.Then, t.Else} {
				sets := [][]Op{nil}
				for _, o := range branch {
					one := [][]Op{{o}}
					if o.Kind == Nested {
						one = ways(o.Txn)
					}

					var next [][]Op
					for _, a := range sets {
						for _, b := range one {
							next = append(next, append(slices.Clone(a), b...))
						}
					}

					sets = next
				}

				all = append(all, sets...)
			}

			return all
		}

		bad := false
		for _, w := range ways(tx) {
			for i := range w {
				for j := range w {
					if i != j && w[i].Kind == PutKey && (w[j].Kind == PutKey && i < j && w[i].Key == w[j].Key ||
						w[j].Kind == DeleteKey && w[j].Span.Contains(w[i].Key)) {
						bad = true
					}
				}
			}
		}

		said := false
		tx.Check(1<<10, func(string, string) { said = true })
		if bad != said {
			r.Fatalf("a key is written twice: %v, and Check says %v", bad, said)
		}
	})
}
