package raftstore

import "errors"

// The guard of a range says that nothing in it was written since a revision. The state machine can tell that only while
// the revision is in the history, and a client can read only there. A function that outlasts the history would never
// commit. So its reads are checked again, without the history, and the transaction moves to the revision of that check.
//
// Invariant. A range is the same as at revision r if it has as many keys, and none with a Mod above r: each key that it
// has now was there at r with the same value, and then no other was. A key that came and went in between does not
// matter, since the function would have read the same at the new revision.
//
// Example. The function has read a and b in a range at revision 10, and the history begins at 500. At 600 the range has
// two keys and none above 10, so the commit is sent again, guarded from 600 on. With b replaced by c it would have a
// key above 10, and with b deleted only one key.

// maxRechecks limits the moves in a row, of which one is enough unless the history is shorter than a round trip.
const maxRechecks = 8

// recheckReads moves the guards to the store's revision and returns that, or 0 if something that was read has changed.
func (t *Tx) recheckReads() (Revision, error) {
	var check Txn
	var guards []*Cond
	for i := range t.conds {
		c := &t.conds[i]
		if !c.unchanged {
			check.If = append(check.If, *c)
			continue
		}

		newer := Query{Range: *c.Range, MinMod: c.Number + 1}
		newer.Limit, newer.KeysOnly = 1, true
		check.Then, guards = append(check.Then, Op{Kind: GetKey, Query: &newer}), append(guards, c)
	}

	result, err := t.host.Txn(t.ctx, check)
	if errors.Is(err, ErrUnknownOutcome) { // it does not apply to Update, of which nothing was written
		err = errors.Join(ErrNoLeader, t.ctx.Err(), t.host.lifecycle().errIfStopping())
	}
	if err != nil || !result.Succeeded || len(result.Results) != len(guards) {
		return 0, err
	}

	keys := map[*Range]int{}
	for _, guard := range t.scans {
		keys[&guard.part] = guard.keys
	}
	for i, found := range result.Results {
		if len(found.KVs) > 0 || found.Count != keys[guards[i].Range] {
			return 0, nil
		}
	}

	for _, c := range guards {
		c.Number = result.Revision
	}
	return result.Revision, nil
}

// isCompactedGuard reports whether a commit may have failed only because the revision of a guard was compacted.
func (t *Tx) isCompactedGuard(out writeOutcome) bool {
	if out.failedCond <= 0 || out.failedCond > len(t.conds) {
		return false
	}
	failed := &t.conds[out.failedCond-1]
	return failed.unchanged && failed.Number < out.oldest
}

// moveIfCompacted reports whether the last read has failed for its revision, and can be repeated at a later one.
// Otherwise the reader keeps its error, and Update runs the function again.
func (t *Tx) moveIfCompacted() bool {
	failed := t.reader.readError()
	if failed == nil || t.isStuck || !errors.As(failed, new(*CompactedError)) {
		return false
	}

	// After an error the next attempt fails in its own way, if the cause lasts.
	at, _ := t.recheckReads()
	t.isStuck = at == 0 || t.futileMoves == maxRechecks
	if t.isStuck {
		return false
	}

	t.reader.moveTo(at)
	t.moves++
	t.futileMoves++
	return true
}

// readKey is revisionReader.readKey, at a later revision if necessary.
func (t *Tx) readKey(key string, keysOnly bool) KV {
	kv := t.reader.readKey(key, keysOnly)
	for t.moveIfCompacted() {
		kv = t.reader.readKey(key, keysOnly)
	}

	t.futileMoves = 0
	return kv
}
