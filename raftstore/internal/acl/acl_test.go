package acl

import (
	"errors"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func TestMain(m *testing.M) { leak.Main(m) }

// universe holds all keys of up to four bytes from a small alphabet. Rules and spans use shorter keys without the bytes
// 1 and c, so that there is a key between any two of them.
var universe = func() (all []string) {
	for layer := []string{""}; len(layer[0]) < 4; {
		var next []string
		for _, k := range layer {
			for _, c := range []string{"\x00", "\x01", "a", "b", "c", "\xff"} {
				next = append(next, k+c)
			}
		}
		all = append(all, next...)
		layer = next
	}

	return all
}()

func some(rng *rand.Rand) string {
	k := make([]byte, 1+rng.Intn(3))
	for i := range k {
		k[i] = "\x00ab\xff"[rng.Intn(4)]
	}
	return string(k)
}

func span(rng *rand.Rand) mvcc.Span {
	switch rng.Intn(5) {
	case 0:
		return mvcc.KeySpan(some(rng))
	case 1:
		return mvcc.PrefixSpan(some(rng))
	case 2:
		return mvcc.Span{Lo: some(rng), Inf: true}
	case 3:
		return mvcc.PrefixSpan("")
	}

	return mvcc.Span{Lo: some(rng), Hi: some(rng)}
}

// touched collects the keys that a transaction could write or read in any branch.
func touched(t *mvcc.Txn, write, read map[string]bool) {
	mark := func(s mvcc.Span, in map[string]bool) {
		for _, k := range universe {
			if s.Contains(k) {
				in[k] = true
			}
		}
	}

	for _, c := range t.Conds {
		mark(c.Span, read)
	}

	for _, o := range slices.Concat(t.Then, t.Else) {
		switch o.Kind {
		case mvcc.PutKey:
			write[o.Key] = true
		case mvcc.DeleteKey:
			mark(o.Span, write)
		case mvcc.GetKey:
			mark(o.Span, read)
		case mvcc.Nested:
			touched(o.Txn, write, read)
		}
	}
}

func txn(rng *rand.Rand, depth int) *mvcc.Txn {
	t := &mvcc.Txn{}
	for range rng.Intn(2) {
		t.Conds = append(t.Conds, mvcc.Cond{Span: span(rng)})
	}

	for _, ops := range []*[]mvcc.Op{&t.Then, &t.Else} {
		for range rng.Intn(3) {
			o := mvcc.Op{Kind: mvcc.Kind(1 + rng.Intn(4)), Key: some(rng), Span: span(rng)}
			if o.Kind == mvcc.Nested {
				if depth > 2 {
					continue
				}
				o.Txn = txn(rng, depth+1)
			}
			*ops = append(*ops, o)
		}
	}

	return t
}

// TestRules compares the rules with a check of each key by itself.
func TestRules(t *testing.T) {
	granted, refused := 0, 0
	for seed := range scale.Seeds(t, 500) {
		rng := rand.New(rand.NewSource(int64(seed)))
		rules := []Rule{}
		prefixes := func() (out []string) {
			for range rng.Intn(4) {
				out = append(out, some(rng))
			}
			if rng.Intn(12) == 0 {
				out = append(out, "")
			}
			return out
		}

		for range rng.Intn(5) {
			rules = append(rules, Rule{Name: string('x' + rune(rng.Intn(3))), Read: prefixes(), Write: prefixes()})
		}

		r := New(rules)
		names := []string{"x", "y", "z", "w"}[:1+rng.Intn(3)]
		may := func(key string, read bool) bool {
			for _, rule := range rules {
				if !slices.Contains(names, rule.Name) {
					continue
				}
				has := func(p string) bool { return strings.HasPrefix(key, p) }
				if slices.ContainsFunc(rule.Write, has) || read && slices.ContainsFunc(rule.Read, has) {
					return true
				}
			}

			return false
		}

		for range 4 {
			x := txn(rng, 0)
			write, read := map[string]bool{}, map[string]bool{}
			touched(x, write, read)

			want := true
			for k := range write {
				want = want && may(k, false)
			}

			if got := r.CheckTxn(names, x, false) == ""; got != want {
				t.Fatalf("seed %d: rules %+v, names %q, %+v: writing is permitted: %v, want %v",
					seed, rules, names, x, got, want)
			}

			for k := range read {
				want = want && may(k, true)
			}

			if got := r.CheckTxn(names, x, true) == ""; got != want {
				t.Fatalf("seed %d: rules %+v, names %q, %+v: is permitted: %v, want %v",
					seed, rules, names, x, got, want)
			}

			if want {
				granted++
			} else {
				refused++
			}
		}

		for _, name := range names {
			all := slices.ContainsFunc(rules, func(r Rule) bool {
				return r.Name == name && slices.Contains(r.Write, "")
			})
			if r.CanWriteAll(name) != all {
				t.Fatalf("seed %d: rules %+v: %q may write all: %v, want %v",
					seed, rules, name, r.CanWriteAll(name), all)
			}
		}
	}

	if granted < refused/20 || refused < granted/20 {
		t.Errorf("%d were permitted, %d refused: that proves little", granted, refused)
	}
}

func TestNoRules(t *testing.T) {
	everything := &mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.DeleteKey, Span: mvcc.PrefixSpan("")}}}
	off := New(nil)
	if off.CheckTxn(nil, everything, true) != "" || !off.CanWriteAll("x") ||
		off.CheckRequest("x", mvcc.Request{Type: mvcc.Compact}) != "" {
		t.Error("without rules something is refused")
	}
	if none := New([]Rule{}); none.CheckTxn([]string{"x"}, everything, false) == "" || none.CanWriteAll("x") {
		t.Error("with rules for nobody something is permitted")
	}
}

// TestGroup checks that every denied operation is reported, and that denials survive encoding.
func TestGroup(t *testing.T) {
	r := New([]Rule{{Name: "edge", Write: []string{"edge/"}}, {Name: "full", Write: []string{""}}})
	put := func(key string) mvcc.Op { return mvcc.Op{Kind: mvcc.PutKey, Key: key} }
	nest := func(ops ...mvcc.Op) mvcc.Op { return mvcc.Op{Kind: mvcc.Nested, Txn: &mvcc.Txn{Else: ops}} }
	for i, c := range []struct {
		op []byte
		ok bool
	}{
		{mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{put("edge/1")}}), true},
		{mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{put("edge")}}), false},
		{mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{put("edge/1"), nest(put("edge/2"), nest(put("other")))}}), false},
		{mvcc.EncodeTxn(&mvcc.Txn{Else: []mvcc.Op{{Kind: mvcc.DeleteKey, Span: mvcc.PrefixSpan("edge")}}}), false},
		{mvcc.EncodeTxn(&mvcc.Txn{Else: []mvcc.Op{{Kind: mvcc.DeleteKey, Span: mvcc.PrefixSpan("edge/x")}}}), true},
		{mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.GetKey, Span: mvcc.PrefixSpan("")}}}), true}, // a node has a copy
		{mvcc.EncodeGrant(1, 1, "edge"), true},
		{mvcc.EncodeGrant(1, 1, "full"), false},
		{mvcc.EncodeRevoke(1, "edge"), true},
		{mvcc.EncodeRevoke(1, ""), false},
		{mvcc.EncodeBeginTerm(), false},
		{mvcc.EncodeExpire(1, []mvcc.LeaseRef{{ID: 1, Serial: 1}}), false},
		{mvcc.EncodeCheckpoint(1, []mvcc.LeaseRef{{ID: 1, Serial: 1}}), false},
		{mvcc.EncodeCompact(1), false},
	} {
		harmless := mvcc.EncodeTxn(&mvcc.Txn{})
		group := append(append(append(mvcc.AppendGroup(nil, 1, 1, 3), harmless...), c.op...), harmless...)

		denied, err := r.CheckGroup("edge", group, mvcc.EntryVersion)
		if _, no := denied[1]; err != nil || no == c.ok || len(denied) > 1 {
			t.Errorf("operation %d: %v, denied %v, want %v", i, err, denied, !c.ok)
		}

		told := DecodeDenials(AppendDenials(nil, denied), errors.ErrUnsupported)
		if len(told) != len(denied) || len(told) == 1 &&
			(!errors.Is(told[1], errors.ErrUnsupported) || !strings.Contains(told[1].Error(), denied[1])) {
			t.Errorf("operation %d: told %v", i, told)
		}

		for _, name := range []string{"full", "nobody"} {
			denied, err := r.CheckGroup(name, group, mvcc.EntryVersion)
			if err != nil || (len(denied) == 0) != (name == "full") && c.ok == false {
				t.Errorf("operation %d by %s: %v, denied %v", i, name, err, denied)
			}
		}
	}

	if _, err := r.CheckGroup("edge", []byte("x"), mvcc.EntryVersion); err == nil {
		t.Error("nonsense was taken for a group")
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(AppendDenials(nil, map[int]string{0: "a", 7: "b"}))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, b []byte) {
		for i, err := range DecodeDenials(b, errors.ErrUnsupported) {
			if i < 0 || !errors.Is(err, errors.ErrUnsupported) {
				t.Error(i, err)
			}
		}
	})
}
