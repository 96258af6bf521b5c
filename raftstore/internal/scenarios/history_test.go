package scenarios

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

// history is the record of one run: all that the checker needs.
type history struct {
	Seed   int64
	Faults []string
	Ops    []operation
	Never  []int        // values of writes that surely were not applied
	Watch  []watchLog   // what watchers saw
	Local  []localReads // results of local reads
	Past   replica      // the states that were compacted
	Final  []replica    // what each node has at the end
	Trips  []string     // violations detected during the run
	Tried  int          // operations
	Done   int          // operations that were answered
	Lost   int          // operations of unknown outcome
	Extra  map[string]int

	clock   atomic.Int64
	mu      sync.Mutex
	compact sync.Mutex // held across the calls of a compaction
}

// watchLog is what one watch delivered.
type watchLog struct {
	Node   string
	Kind   string // Watch, History
	Events []watchEvent
}

// watchEvent is one event of a watch.
type watchEvent struct {
	Op   string
	Key  int `json:",omitempty"`
	Cell cell
	Rev  uint64
	Prev *cell `json:",omitempty"` // the previous value, if requested
}

// localReads are the successive local reads of all keys on one node, between restarts.
type localReads struct {
	Node  string
	Reads [][keys + 1]cell
}

// replica is what a node has at the end: the state of each revision that it can still read.
type replica struct {
	Node   string
	Oldest uint64
	States [][keys + 1]cell // from Oldest on
}

func (h *history) reportViolation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Trips = append(h.Trips, fmt.Sprintf(format, args...))
}

func (h *history) count(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.Extra == nil {
		h.Extra = map[string]int{}
	}
	h.Extra[what]++
}

func (h *history) save(path string) error {
	b, err := json.Marshal(h)
	if err == nil {
		err = os.WriteFile(path, b, 0o644)
	}
	return err
}

func load(path string) (*history, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	h := &history{}
	return h, json.Unmarshal(b, h)
}

// saveFailure saves the history and porcupine's visualization, if any, and reports their location.
func (h *history) saveFailure(info *porcupine.LinearizationInfo) string {
	path := filepath.Join(os.TempDir(), fmt.Sprintf("raftstore-history-%d.json", h.Seed))
	if err := h.save(path); err != nil {
		return err.Error()
	}

	if info != nil {
		if f, err := os.Create(strings.TrimSuffix(path, "json") + "html"); err == nil {
			_ = porcupine.Visualize(model, *info, f)
			_ = f.Close()
		}
	}

	return path
}

// checkTimeout limits porcupine. A valid history takes about a millisecond, but an invalid one may take forever, so a
// timeout counts as a failure.
const checkTimeout = 20 * time.Second

// check returns all violations in a history, and porcupine's details if it found one.
func (h *history) check(timeout time.Duration) (wrong []string, info *porcupine.LinearizationInfo) {
	wrong = h.checkInvariants()
	if len(wrong) > 0 {
		timeout /= 10 // the history has failed already
	}
	if res, i := linearizable(h.Ops, timeout); res != porcupine.Ok {
		wrong, info = append(wrong, fmt.Sprintf("porcupine says %v of %d operations", res, len(h.Ops))), &i
	}
	return wrong, info
}

// checkInvariants runs all checks except linearizability.
func (h *history) checkInvariants() []string {
	wrong := slices.Clone(h.Trips)
	for _, err := range []error{h.checkCopies(), h.checkWrites(), h.checkWatches(), h.checkLocal()} {
		if err != nil {
			wrong = append(wrong, err.Error())
		}
	}
	return wrong
}

// isConclusive reports whether faults were injected and at least half of the operations completed.
func (h *history) isConclusive() bool { return len(h.Faults) > 0 && 2*h.Done >= h.Tried }

// copies returns the compacted states and the final replicas.
func (h *history) copies() []replica { return append([]replica{h.Past}, h.Final...) }

// stateAt returns the state at a revision, from any replica that has it.
func (h *history) stateAt(rev uint64) (st [keys + 1]cell, ok bool) {
	for _, c := range h.copies() {
		if rev >= c.Oldest && rev-c.Oldest < uint64(len(c.States)) {
			return c.States[rev-c.Oldest], true
		}
	}
	return st, false
}

// revisionRange returns the revisions that stateAt knows.
func (h *history) revisionRange() (oldest, newest uint64) {
	oldest = ^uint64(0)
	for _, c := range h.copies() {
		if len(c.States) == 0 {
			continue
		}
		oldest, newest = min(oldest, c.Oldest), max(newest, c.Oldest+uint64(len(c.States))-1)
	}
	return oldest, newest
}

// checkCopies: all nodes have the same state at each revision, and each state follows from the one before.
func (h *history) checkCopies() error {
	if len(h.Final) == 0 {
		return errors.New("nobody was asked for a copy at the end")
	}

	oldest, newest := h.revisionRange()
	for i, c := range h.copies() {
		if end := c.Oldest + uint64(len(c.States)) - 1; end != newest && i > 0 {
			return fmt.Errorf("%s ends at revision %d, others at %d", c.Node, end, newest)
		}
		for i, st := range c.States {
			rev := c.Oldest + uint64(i)
			if want, _ := h.stateAt(rev); st != want {
				return fmt.Errorf("at revision %d %s has %v, %s has %v", rev, c.Node, st, "another", want)
			}
		}
	}

	for rev := oldest + 1; rev <= newest; rev++ {
		was, _ := h.stateAt(rev - 1)
		is, _ := h.stateAt(rev)
		for k := range is {
			if is[k] != was[k] && is[k].Val != 0 && (is[k].Mod != rev || is[k].Count != was[k].Count+1) {
				return fmt.Errorf("at revision %d key %d became %+v from %+v", rev, k, is[k], was[k])
			}
		}
	}

	return nil
}

// checkWrites verifies that an acknowledged write was applied once at its revision, a refused one never, and one of
// unknown outcome at most once.
func (h *history) checkWrites() error {
	oldest, newest := h.revisionRange()
	at := map[int][]uint64{} // revisions at which a value was put
	for rev := oldest; rev <= newest; rev++ {
		st, _ := h.stateAt(rev)
		for _, c := range st {
			if c.Val != 0 && (c.Mod == rev || rev == oldest) {
				at[c.Val] = append(at[c.Val], c.Mod)
			}
		}
	}

	told := map[int]bool{}
	for _, o := range h.Ops {
		for _, w := range o.In.Then {
			if w.Val == 0 {
				continue
			}

			told[w.Val] = true
			revs := at[w.Val]
			switch {
			case o.Out.No || o.Out.NoLease:
				if len(revs) > 0 {
					return fmt.Errorf("value %d was refused, and put at %v", w.Val, revs)
				}
			case len(revs) > 1:
				return fmt.Errorf("value %d was put %d times: at %v", w.Val, len(revs), revs)
			case !o.Out.Unknown && o.Out.Rev > oldest && !slices.Equal(revs, []uint64{o.Out.Rev}):
				return fmt.Errorf("value %d was acknowledged at %d, and put at %v", w.Val, o.Out.Rev, revs)
			}
		}
	}

	for _, v := range h.Never {
		told[v] = true
		if revs := at[v]; len(revs) > 0 {
			return fmt.Errorf("value %d was told not to be put, and put at %v", v, revs)
		}
	}

	for v, revs := range at {
		if !told[v] {
			return fmt.Errorf("nobody put value %d, which was put at %v", v, revs)
		}
	}

	return nil
}

// changes returns the events in (after, upTo], ordered by revision and key.
func (h *history) changes(after, upTo uint64) (out []watchEvent, ok bool) {
	was, ok := h.stateAt(after)
	if !ok {
		return nil, false
	}

	for rev := after + 1; rev <= upTo; rev++ {
		is, ok := h.stateAt(rev)
		if !ok {
			return nil, false
		}

		for k := range is {
			switch {
			case is[k] == was[k]:
			case is[k].Val == 0:
				out = append(out, watchEvent{Op: "Delete", Key: k, Rev: rev})
			default:
				out = append(out, watchEvent{Op: "Put", Key: k, Cell: is[k], Rev: rev})
			}
		}

		was = is
	}

	return out, true
}

// delta returns the events that lead from one revision to another in a single step, ordered by revision and key.
func (h *history) delta(after, upTo uint64) (out []watchEvent) {
	was, _ := h.stateAt(after)
	is, _ := h.stateAt(upTo)
	for k := range is {
		switch {
		case is[k] == was[k]:
		case is[k].Val == 0:
			out = append(out, watchEvent{Op: "Delete", Key: k, Rev: upTo})
		default:
			out = append(out, watchEvent{Op: "Put", Key: k, Cell: is[k], Rev: is[k].Mod})
		}
	}

	slices.SortStableFunc(out, func(a, b watchEvent) int { return cmp.Compare(a.Rev, b.Rev) })
	return out
}

// crossesCompaction reports whether events are each change up to a revision that was compacted, and a delta from there.
func (h *history) crossesCompaction(events []watchEvent, after, upTo uint64) bool {
	firstKept := h.Past.Oldest + uint64(len(h.Past.States))
	for gap := after; gap < min(upTo, firstKept); gap++ {
		before, _ := h.changes(after, gap)
		if slices.Equal(events, append(before, h.delta(gap, upTo)...)) {
			return true
		}
	}
	return false
}

// checkWatches: a snapshot is the state of its revision, and after it comes each change, once, in order. Only a Watch
// that compaction has overtaken may get just the last change of each key.
func (h *history) checkWatches() error {
	for _, w := range h.Watch {
		if err := h.checkWatch(w); err != nil {
			return fmt.Errorf("a %s on %s: %w", w.Kind, w.Node, err)
		}
	}
	return nil
}

func (h *history) checkWatch(w watchLog) error {
	var snap [keys + 1]cell
	var since []watchEvent // events after at
	at, synced := uint64(0), false
	for i, e := range w.Events {
		if e.Rev < at && (synced || e.Op == "Synced") && e.Op != "Reset" && e.Op != "Begin" {
			return fmt.Errorf("event %d goes back from revision %d to %d", i, at, e.Rev)
		}

		switch {
		case e.Op == "Begin": // a History starts after this revision
			at, synced, since = e.Rev, true, nil
		case e.Op == "Reset":
			snap, synced, since = [keys + 1]cell{}, false, nil
		case e.Op == "Synced":
			if want, ok := h.stateAt(e.Rev); ok && snap != want {
				return fmt.Errorf("event %d: the snapshot of revision %d is %v, want %v", i, e.Rev, snap, want)
			}
			at, synced = e.Rev, true
		case e.Op == "Progress":
			want, ok := h.changes(at, e.Rev)
			if !synced {
				return fmt.Errorf("event %d: Progress before Synced", i)
			}

			slices.SortStableFunc(since, func(a, b watchEvent) int { // in a revision any order of keys will do
				if a.Rev != b.Rev {
					return 0
				}
				return a.Key - b.Key
			})

			if ok && !slices.Equal(since, want) && (w.Kind != "Watch" || !h.crossesCompaction(since, at, e.Rev)) {
				return fmt.Errorf("event %d: from revision %d to %d came %v, want %v", i, at, e.Rev, since, want)
			}

			at, since = e.Rev, nil
		case !synced:
			if e.Op == "Put" {
				snap[e.Key] = e.Cell
			}
		default:
			if e.Prev != nil {
				if was, ok := h.stateAt(e.Rev - 1); ok && *e.Prev != was[e.Key] {
					return fmt.Errorf("event %d: before %+v key %d was %+v, not %+v",
						i, e.Cell, e.Key, was[e.Key], *e.Prev)
				}
				e.Prev = nil
			}
			since = append(since, e)
		}
	}

	return nil
}

// checkLocal verifies that each local read matches some revision, and that local reads are monotonic.
func (h *history) checkLocal() error {
	oldest, newest := h.revisionRange()
	for _, l := range h.Local {
		rev := oldest
		for i, r := range l.Reads {
			if newestOf(r) < oldest {
				continue // compacted since
			}

			for {
				if st, ok := h.stateAt(rev); ok && st == r {
					break
				}
				rev++
				if rev > newest {
					return fmt.Errorf("local read %d on %s, %v, is no state after that of the read before it",
						i, l.Node, r)
				}
			}
		}
	}

	return nil
}

func newestOf(st [keys + 1]cell) (rev uint64) {
	for _, c := range st {
		rev = max(rev, c.Mod)
	}
	return rev
}

func (h *history) String() string {
	var extra []string
	for _, k := range slices.Sorted(maps.Keys(h.Extra)) {
		extra = append(extra, fmt.Sprint(h.Extra[k], " ", k))
	}
	return fmt.Sprintf("seed %d: %s; %d operations, %d done, %d unknown, %d watches; %s",
		h.Seed, strings.Join(h.Faults, ", "), h.Tried, h.Done, h.Lost, len(h.Watch), strings.Join(extra, ", "))
}
