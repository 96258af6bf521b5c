package mvcc

import (
	"fmt"
	"slices"
	"strconv"
)

// CheckKey returns why key is invalid, or "" if it is valid.
func CheckKey(key string) string {
	if key == "" {
		return "is empty"
	}
	if len(key) > MaxKey {
		return "is longer than " + strconv.Itoa(MaxKey) + " bytes"
	}
	return ""
}

// Check calls bad with the path and reason of each error in t. A transaction may have at most parts conditions and
// operations, and may write each key once. Writes in all nested transactions count together; only the two branches of
// one transaction exclude each other. Deletions may overlap.
func (t *Txn) Check(parts int, bad func(path, reason string)) {
	n := 0
	t.checkBranches("", &n, bad)
	if n > parts {
		bad("", "has more than "+strconv.Itoa(parts)+" conditions and operations")
	}
}

// writeSet holds the keys that a branch puts and the spans that it deletes.
type writeSet struct {
	puts map[string]bool
	dels []Span
}

func (w *writeSet) addWrites(o writeSet) {
	if w.puts == nil {
		w.puts = o.puts
	} else {
		for k := range o.puts {
			w.puts[k] = true
		}
	}
	w.dels = append(w.dels, o.dels...)
}

func (t *Txn) checkBranches(path string, parts *int, bad func(path, reason string)) [2]writeSet {
	*parts += len(t.Conds) + len(t.Then) + len(t.Else)
	for i := range t.Conds {
		if t.Conds[i].Is > lastCompare {
			bad(path+"If["+strconv.Itoa(i)+"].Is", "is unknown")
		}
	}

	isNested := path != ""
	return [2]writeSet{
		checkOps(t.Then, path+"Then", isNested, parts, bad),
		checkOps(t.Else, path+"Else", isNested, parts, bad),
	}
}

func checkOps(ops []Op, path string, isNested bool, parts *int, bad func(path, reason string)) (w writeSet) {
	for i := range ops {
		o, at := &ops[i], func(field string) string { return path + "[" + strconv.Itoa(i) + "]." + field }
		switch o.Kind {
		case GetKey:
			if q := o.Query; q != nil && q.By > lastSortBy {
				bad(at("Query.By"), "is unknown")
			}
			if q := o.Query; q != nil && q.Order > lastOrder {
				bad(at("Query.Order"), "is unknown")
			}
		case PutKey, AddKey:
			if len(o.Key) > MaxKey {
				bad(at("Key"), "is longer than "+strconv.Itoa(MaxKey)+" bytes")
			}
			if o.Flags&KeepLease != 0 && o.Lease != 0 {
				bad(at("Lease"), "cannot be combined with KeepLease")
			}
			if o.Flags&Keep != 0 && len(o.Value) > 0 {
				bad(at("Value"), "cannot be combined with Keep")
			}

			if len(ops) > 1 {
				one := writeSet{puts: map[string]bool{o.Key: true}}
				w.reportOverlaps(one, at("Key"), bad)
				w.addWrites(one)
			} else if isNested { // or nothing can overlap it
				w.puts = map[string]bool{o.Key: true}
			}
		case DeleteKey:
			one := writeSet{dels: []Span{o.Span}}
			w.reportOverlaps(one, at("Key"), bad)
			w.addWrites(one)
		case Nested:
			if o.Txn == nil {
				continue // the caller has reported it
			}
			branches := o.Txn.checkBranches(at("Txn."), parts, bad)
			w.reportOverlaps(branches[0], at("Txn"), bad)
			w.reportOverlaps(branches[1], at("Txn"), bad)
			w.addWrites(branches[0])
			w.addWrites(branches[1])
		default:
			bad(at("Kind"), "is unknown")
		}
	}

	return w
}

// reportOverlaps reports the first key that both w and o write. Reporting all could take gigabytes for a request of 100
// KB.
func (w *writeSet) reportOverlaps(o writeSet, path string, bad func(path, reason string)) {
	var first, format string
	found := func(key, why string) {
		if format == "" || key < first {
			first, format = key, why
		}
	}

	for k := range o.puts {
		if w.puts[k] {
			found(k, "writes key %.200q a second time")
		} else if w.deletes(k) {
			found(k, "puts key %.200q, which the transaction deletes")
		}
	}

	if len(o.dels) > 0 {
		for k := range w.puts {
			if o.deletes(k) {
				found(k, "deletes key %.200q, which the transaction puts")
			}
		}
	}
	if format != "" {
		bad(path, fmt.Sprintf(format, first))
	}
}

func (w *writeSet) deletes(key string) bool {
	return slices.ContainsFunc(w.dels, func(s Span) bool { return s.Contains(key) })
}
