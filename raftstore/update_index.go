package raftstore

import (
	"context"
	"errors"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
)

// Index is a secondary index in memory, with which [Tx.Lookup] finds keys by what their values say. It stores nothing,
// so it also finds the keys of writers that know nothing of it. It runs no goroutine, and there is nothing to close.
//
// The first lookup reads all keys with the Prefix. Later ones read only the changes since the one before. They read all
// keys again if those changes have been compacted, or if the transaction is of another Store or client.
//
// An Index is safe for concurrent use. Do not change or copy it after its first use.
type Index struct {
	// Prefix selects the keys. Default: all keys.
	Prefix string

	// Terms returns the terms under which a key is found. It must depend on its arguments alone, and must neither keep
	// nor change the value. Required.
	Terms func(key string, value []byte) []string

	// OnChange gets each change of the index's keys, one at a time and without Prev. It must not block. What it has got
	// may be newer than a transaction, and lacks the transaction's own writes, so use it only for hints. Optional.
	OnChange func(Change)

	once sync.Once
	turn chan struct{} // guards the rest; it is held during reads, so a caller must be able to stop waiting

	host     host // a Store or a client never changes its cluster, so its revisions keep their meaning
	revision Revision
	termsOf  map[string][]string // of each key at the revision, also of those without terms
	keysOf   map[string]map[string]bool
}

// Lookup yields the keys that have a term in an index, in order. Its result and its conflicts are those of a [Tx.Range]
// over the index's whole Prefix that skips the other keys, but it reads only those that it yields. If the index cannot
// be brought up to date, Lookup yields nothing, and Update returns the error.
func (t *Tx) Lookup(index *Index, term string) iter.Seq[KV] {
	return func(yield func(KV) bool) {
		if index == nil || index.Terms == nil {
			t.err = errors.Join(t.err, argumentError("Tx", "index", "is nil, or has no Terms"))
			return
		}

		keys := Range{Prefix: index.Prefix}
		if err := keys.validateForCall("Tx"); err != nil {
			t.err = errors.Join(t.err, err)
			return
		}

		candidates, ok := index.findCandidates(t, term)
		if !ok {
			return
		}

		for _, kv := range t.readMatches(index, term, candidates) {
			if !yield(kv) {
				return
			}
		}
	}
}

// readMatches returns those that have the term, of the stored candidates and of the transaction's own puts.
func (t *Tx) readMatches(index *Index, term string, candidates map[string]bool) (matches []KV) {
	for key := range candidates {
		if _, isWritten := t.writes[key]; isWritten {
			continue
		}

		kv := t.readKey(key, false) // the guard of the range covers it
		if kv.Key != "" && slices.Contains(index.Terms(key, kv.Value), term) {
			t.noteLease(&kv)
			matches = append(matches, kv)
		}
	}

	for key, op := range t.writes {
		isIndexed := op.Kind == PutKey && strings.HasPrefix(key, index.Prefix)
		if isIndexed && slices.Contains(t.termsOfPut(index, key, op.Value), term) {
			matches = append(matches, t.uncommittedKV(&op, false))
		}
	}

	slices.SortFunc(matches, func(a, b KV) int { return strings.Compare(a.Key, b.Key) })
	return matches
}

// indexedPut is a put of a transaction, as one index sees it.
type indexedPut struct {
	index      *Index
	key, value string
}

// termsOfPut remembers its results, or a transaction that looks up and puts in turn would decode each value each time.
func (t *Tx) termsOfPut(index *Index, key string, value []byte) []string {
	if terms, isKnown := t.putTerms[indexedPut{index, key, string(value)}]; isKnown {
		return terms
	}

	if t.putTerms == nil {
		t.putTerms = map[indexedPut][]string{}
	}
	terms := index.Terms(key, value)
	t.putTerms[indexedPut{index, key, string(value)}] = terms
	return terms
}

// findCandidates guards the index's range in t, and returns at least the stored keys that have the term at t's
// revision. If it fails, t has the error.
func (x *Index) findCandidates(t *Tx, term string) (candidates map[string]bool, ok bool) {
	t.Revision() // a client fetches it, and must not hold the turn meanwhile
	if t.reader.readError() != nil {
		return nil, false
	}

	x.once.Do(func() {
		x.turn, x.termsOf, x.keysOf = make(chan struct{}, 1), map[string][]string{}, map[string]map[string]bool{}
	})

	select {
	case x.turn <- struct{}{}:
		defer func() { <-x.turn }()
	case <-t.ctx.Done():
		t.err = errors.Join(t.err, wrapErrors(ErrNoLeader, t.ctx.Err()))
		return nil, false
	}

	candidates, ok = x.compareWith(t)
	if !ok && !x.reload(t) {
		return nil, false
	}

	// Keys that have changed after t's revision make its guard fail. No count may then let recheckReads pass it.
	count := len(x.termsOf)
	if len(candidates) > 0 {
		count = math.MaxInt
	}
	whole := x.wholeScan()
	t.guardScan(whole, Range{From: whole.span.Lo, To: whole.span.Hi}, count)

	if candidates == nil {
		candidates = map[string]bool{}
	}
	maps.Copy(candidates, x.keysOf[term])
	return candidates, true
}

func (x *Index) wholeScan() scan {
	keys := Range{Prefix: x.Prefix}
	return scan{span: keys.toKeySpan()}
}

// compareWith advances the index to t's revision. If a later transaction has taken the index beyond that, it returns
// the keys that have changed in between. It fails if the history does not tell.
func (x *Index) compareWith(t *Tx) (newer map[string]bool, ok bool) {
	if x.host != t.host {
		return nil, false
	}

	at := t.Revision()
	if at < x.revision {
		newer = map[string]bool{}
		ok = x.readHistory(t.ctx, at, x.revision, func(c Change) { newer[c.KV.Key] = true })
		if !ok {
			return nil, false
		}
		return newer, true
	}

	ok = x.readHistory(t.ctx, x.revision, at, func(c Change) {
		x.apply(c)
		x.revision = c.KV.Mod // no revision is left half applied, since a batch is whole
	})
	if ok {
		x.revision = at
	}
	return nil, ok
}

// readHistory visits the changes after one revision and up to another, and reports whether it has got them all.
func (x *Index) readHistory(ctx context.Context, after, through Revision, visit func(Change)) bool {
	if after == through {
		return true
	}

	ask := make(chan struct{}, 1)
	ask <- struct{}{} // the last revisions may not have touched the range

	for batch, err := range x.host.History(ctx, Range{Prefix: x.Prefix}, after+1, ProgressOn(ask)) {
		if err != nil {
			return false
		}

		if batch.Revision <= through {
			for _, change := range batch.Changes {
				visit(change)
			}
		}
		if batch.Revision >= through {
			return true
		}
	}
	return false
}

// reload reads all keys at t's revision. If it fails, t has the error, and the index is as it was.
func (x *Index) reload(t *Tx) bool {
	if err := t.ctx.Err(); err != nil { // that is why the history has failed, and the next caller can still use it
		t.err = errors.Join(t.err, wrapErrors(ErrNoLeader, err))
		return false
	}

	var stored []KV
	withoutOwnWrites := rangeWalk{tx: t, keys: Range{Prefix: x.Prefix}, scan: x.wholeScan(), yield: func(kv KV) bool {
		stored = append(stored, kv)
		return true
	}}
	withoutOwnWrites.run()
	if t.reader.readError() != nil {
		return false
	}

	// Terms is the costly step. A key that has not been written since the index's revision is indexed already.
	isCurrent := make(map[string]bool, len(stored))
	for _, kv := range stored {
		isCurrent[kv.Key] = x.host == t.host && kv.Mod <= x.revision && x.revision <= t.Revision()
	}

	for key := range x.termsOf {
		if !isCurrent[key] {
			x.apply(Change{Op: clusterparts.Delete, KV: KV{Key: key}})
		}
	}
	for _, kv := range stored {
		if !isCurrent[kv.Key] {
			x.apply(Change{Op: clusterparts.Put, KV: kv})
		}
	}

	x.host, x.revision = t.host, t.Revision()
	return true
}

func (x *Index) apply(c Change) {
	key := c.KV.Key
	for _, term := range x.termsOf[key] {
		delete(x.keysOf[term], key)
		if len(x.keysOf[term]) == 0 {
			delete(x.keysOf, term)
		}
	}
	delete(x.termsOf, key)

	if c.Op == clusterparts.Put {
		x.termsOf[key] = x.Terms(key, c.KV.Value)
	}
	for _, term := range x.termsOf[key] {
		if x.keysOf[term] == nil {
			x.keysOf[term] = map[string]bool{}
		}
		x.keysOf[term][key] = true
	}

	if x.OnChange != nil {
		x.OnChange(c)
	}
}
