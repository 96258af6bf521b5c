package watch

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// A watcher needs the state of its span, and not each change. So it can cross a gap in the history by a delta.
//
// Terms. A watcher's copy is what it knows: the keys of the span at a revision. A survivor is a key that exists now and
// was created at or before that revision.
//
// Invariant. Each key that was put since has a higher Mod than the copy's revision. Each survivor is in the copy, so no
// key of the copy was deleted if and only if there are as many survivors as the copy has keys. Which keys were deleted
// can be told only from a view of the copy's revision.
//
// Example. A copy has a, b and c at revision 10. Since then b was put and d was created. There are three survivors, so
// the delta is b and d. If c was deleted too, there are two, and the delta needs the old view.
//
// A consumer that is faster than the changes of its span takes less time for each delta than for the last, and so
// reaches the history again.

// Copy describes what a watcher knows of its span.
type Copy struct {
	Rev  uint64
	Keys int        // how many the span had at Rev
	View *mvcc.View // can be read at Rev; nil if there is no such view any more
}

// Delta turns a Copy into a later one.
type Delta struct {
	Puts    []mvcc.Version // the newest version of each key that was put, by revision and key
	Deleted []string       // at revisions that are not known any more
}

// Advance moves the copy to the revision of v, which must not be older, and returns the difference. Advance fails, and
// changes nothing, if a key was deleted and the copy has no View.
func (c *Copy) Advance(sp mvcc.Span, v *mvcc.View) (d Delta, ok bool) {
	keys, survivors := 0, 0
	v.Walk(sp, v.Rev, false, func(ver mvcc.Version) bool {
		keys++
		if ver.Create() <= c.Rev {
			survivors++
		}
		if ver.Mod() > c.Rev {
			d.Puts = append(d.Puts, ver)
		}
		return true
	})

	if survivors != c.Keys {
		if c.View == nil {
			return Delta{}, false
		}

		c.View.Walk(sp, c.Rev, false, func(ver mvcc.Version) bool {
			if key := ver.Key(); !v.Get(key, v.Rev).Exists() {
				d.Deleted = append(d.Deleted, key)
			}
			return true
		})
	}

	slices.SortStableFunc(d.Puts, func(a, b mvcc.Version) int { return cmp.Compare(a.Mod(), b.Mod()) })
	*c = Copy{Rev: v.Rev, Keys: keys, View: v}
	return d, true
}

// Count notes a change from the history. version is the key's number of puts, which is 0 for a deletion.
func (c *Copy) Count(version uint64) {
	switch version {
	case 0:
		c.Keys--
	case 1:
		c.Keys++
	}
}
