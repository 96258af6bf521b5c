package clusterparts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// ErrInputBusy is returned by Follow when another call is already following an [Input]. An Input tracks the keys of
// only one consumer.
var ErrInputBusy = errors.New("clusterparts: input is already being followed")

// ErrWatchEnded is reported by Follow and Merge when a watch breaks its contract by ending without an error.
var ErrWatchEnded = errors.New("clusterparts: watch ended without an error")

// Input pairs a watch with the functions that consume its events; [In] creates one. Copies of an Input share their
// state.
//
// An Input remembers the keys that it has delivered. Following it again after a failure therefore repairs the consumer:
// keys that disappeared in the meantime are deleted.
type Input struct{ state *inputState }

// In creates an Input from a watch and the set and delete functions of the part that follows it. Either function may be
// nil. del receives the Key of the value that was passed to set, which may differ from the key in the watch. If two
// keys of the watch carry values with the same Key, the latest one wins. When the winner goes, Follow starts the watch
// again, and so passes the other value to set.
func In[T Keyed](watch Watch[T], set func(T) error, del func(key string) error) Input {
	in := newInputState(del)
	if watch != nil {
		in.source = &typedSource[T]{watch: watch, set: set}
	}
	return Input{in}
}

// Follow delivers the events of the inputs' watches to a part. Follow calls sync once all inputs have sent Synced, and
// again whenever the lowest revision among the inputs advances. Inputs without revisions do not count; the revision is
// 0 if no input has revisions. Nothing is deleted before all inputs are synced, because the snapshot of one input may
// make sense only together with the snapshot of another. Calls to set, delete and sync never overlap. sync may be nil,
// for a consumer that need not know when its inputs are complete.
//
// A [*FieldError] from set, delete or sync (or several, joined) only rejects a value: the part has counted and logged
// the error, and Follow continues. Any other error stops Follow, as does a watch that ends. Follow returns nil if and
// only if ctx has ended. Follow leaves no goroutine behind, and may be called again with the same inputs.
func Follow(ctx context.Context, sync func(rev uint64) error, inputs ...Input) error {
	var errs []error
	for i, in := range inputs {
		switch {
		case in.state == nil:
			errs = append(errs, &FieldError{"clusterparts.Follow", fmt.Sprintf("inputs[%d]", i), "must be made by In"})
		case in.state.source == nil:
			errs = append(errs, &FieldError{"clusterparts.Follow", fmt.Sprintf("inputs[%d]", i), "its watch is nil"})
		case !in.state.tryAcquire():
			errs = append(errs, fmt.Errorf("clusterparts: follow: input %d: %w", i, ErrInputBusy))
		default:
			defer in.state.release()
		}
	}

	if len(errs) > 0 {
		return errors.Join(errs...)
	}

	f := &follower{
		inputs:  slices.Clone(inputs),
		sync:    sync,
		synced:  make([]bool, len(inputs)),
		waiting: len(inputs),
		reached: make([]uint64, len(inputs)),
	}

	return f.runInputs(ctx)
}

// follower is the state of one call of Follow.
type follower struct {
	inputs []Input
	sync   func(rev uint64) error

	mu           sync.Mutex // held across set, delete and sync, in order to serialize them
	synced       []bool     // inputs that have sent Synced
	waiting      int        // number of inputs that have not
	reached      []uint64   // each input's revision
	syncCalled   bool       // sync has been called
	lastRevision uint64     // the revision of the last call
}

func (f *follower) runInputs(parent context.Context) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)

	var wg sync.WaitGroup
	if len(f.inputs) == 0 {
		if err := f.maybeSync(0); err != nil {
			return err
		}
		<-ctx.Done()
	}

	for i := range f.inputs {
		wg.Go(func() { cancel(fmt.Errorf("clusterparts: follow: input %d: %w", i, f.runInput(ctx, i))) })
	}

	wg.Wait()
	if parent.Err() != nil {
		return nil
	}

	return context.Cause(ctx)
}

// errValueUncovered ends a watch whose snapshot is needed again: an Input keeps no values, so it cannot repeat one that
// another value with the same Key has hidden.
var errValueUncovered = errors.New("clusterparts: a hidden value applies again")

// runInput consumes the watch of input i until that fails.
func (f *follower) runInput(ctx context.Context, i int) error {
	in := f.inputs[i].state
	for {
		in.beginSnapshot()
		if err := in.source.consumeWatch(ctx, f, i); !errors.Is(err, errValueUncovered) {
			return err
		}
	}
}

// allSynced reports whether every input has sent Synced.
func (f *follower) allSynced() bool { return f.waiting == 0 }

// markInputSynced records that input i has sent Synced. The last input to do so triggers the deferred deletes.
func (f *follower) markInputSynced(i int, rev uint64) error {
	if !f.synced[i] {
		f.synced[i] = true
		f.waiting--
		if f.waiting == 0 {
			for _, in := range f.inputs {
				if err := in.state.deleteStale(); err != nil {
					return err
				}
			}
		}
	}

	f.reached[i] = max(f.reached[i], rev)
	return f.maybeSync(lowestRevision(f.reached))
}

// maybeSync calls sync if all inputs are synced and rev has not been reported yet.
func (f *follower) maybeSync(rev uint64) error {
	if !f.allSynced() || f.syncCalled && rev <= f.lastRevision {
		return nil
	}

	f.syncCalled, f.lastRevision = true, rev
	if f.sync == nil {
		return nil
	}

	if err := f.sync(rev); err != nil && !onlyFieldErrors(err) {
		return fmt.Errorf("sync at revision %d: %w", rev, err)
	}

	return nil
}

// lowestRevision returns the lowest revision that is not 0, or 0 if there is none.
func lowestRevision(revs []uint64) uint64 {
	low := uint64(0)
	for _, r := range revs {
		if r != 0 && (low == 0 || r < low) {
			low = r
		}
	}
	return low
}

// onlyFieldErrors reports whether every leaf of err's tree is a FieldError.
func onlyFieldErrors(err error) bool {
	switch e := err.(type) { //nolint:errorlint // walks the tree itself: every leaf must match
	case *FieldError:
		return true
	case interface{ Unwrap() error }:
		return onlyFieldErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		errs := e.Unwrap()
		return len(errs) > 0 && !slices.ContainsFunc(errs, func(err error) bool { return !onlyFieldErrors(err) })
	}

	return false
}

// eventSource is the part of an Input that depends on the type of its values, and is compiled for each.
type eventSource interface {
	consumeWatch(ctx context.Context, f *follower, i int) error
	// valueKey and setValue use the value of the Put that is being delivered.
	valueKey() string
	setValue() error
}

type typedSource[T Keyed] struct {
	watch Watch[T]
	set   func(T) error
	value T
}

func (s *typedSource[T]) consumeWatch(ctx context.Context, f *follower, i int) error {
	for ev, err := range s.watch(ctx) {
		if err == nil {
			s.value = ev.Value
			err = f.inputs[i].state.deliverEvent(ctx, f, i, Event[struct{}]{
				Op:       ev.Op,
				Key:      ev.Key,
				Revision: ev.Revision,
			})
		}

		if err != nil {
			return err
		}
	}

	return ErrWatchEnded
}

func (s *typedSource[T]) valueKey() string { return s.value.Key() }

func (s *typedSource[T]) setValue() error {
	if s.set == nil {
		return nil
	}
	return s.set(s.value)
}

// inputState is the state of an Input.
type inputState struct {
	source eventSource // nil if the watch is
	del    func(key string) error
	busy   atomic.Bool

	snapshotID uint32              // number of the latest snapshot
	inSnapshot bool                // a snapshot is being received
	delivered  map[string]delivery // by the watch's key
	stale      map[string]bool     // Keys that the part still has but the watch no longer carries
	// A value's Key is nearly always the watch's key. These have the others.
	carried map[string]string // from the watch's key to its value's Key
	owner   map[string]string // from a value's Key to the watch's key that carries it
	copies  map[string]int    // how often each Key is among the values of carried

	uncovered map[string]bool // Keys whose latest value has gone, and that another key of the watch still carries
}

type delivery struct {
	snapshotID uint32 // the last snapshot that contained it
	ownsItsKey bool   // its value has the same Key, and no other key of the watch has brought that Key since
}

//go:noinline
func newInputState(del func(key string) error) *inputState {
	return &inputState{
		del:       del,
		delivered: map[string]delivery{},
		carried:   map[string]string{},
		owner:     map[string]string{},
		stale:     map[string]bool{},
		copies:    map[string]int{},
		uncovered: map[string]bool{},
	}
}

func (in *inputState) tryAcquire() bool { return in.busy.CompareAndSwap(false, true) }
func (in *inputState) release()         { in.busy.Store(false) }

func (in *inputState) beginSnapshot() {
	in.snapshotID++
	in.inSnapshot = true
}

func (in *inputState) deliverEvent(ctx context.Context, f *follower, i int, ev Event[struct{}]) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err := ctx.Err(); err != nil { // another input has failed, or the caller's ctx has ended
		return err
	}

	if err := in.applyEvent(f, i, ev); err != nil {
		return err
	}
	if len(in.uncovered) > 0 && !in.inSnapshot {
		return errValueUncovered
	}

	return nil
}

func (in *inputState) applyEvent(f *follower, i int, ev Event[struct{}]) error {
	switch ev.Op {
	case Put:
		return in.deliverPut(ev, f.allSynced())
	case Delete:
		in.forgetKey(ev.Key)
		return in.deleteStaleIf(f.allSynced())
	case Reset:
		in.beginSnapshot()
	case Synced:
		if in.inSnapshot {
			in.inSnapshot = false
			for key, h := range in.delivered {
				if h.snapshotID != in.snapshotID {
					in.forgetKey(key)
				}
			}
		}

		if err := in.deleteStaleIf(f.allSynced()); err != nil {
			return err
		}
		if len(in.uncovered) > 0 { // the next snapshot syncs the input
			return nil
		}

		return f.markInputSynced(i, ev.Revision)
	case Progress:
		f.reached[i] = max(f.reached[i], ev.Revision)
		return f.maybeSync(lowestRevision(f.reached))
	}

	return nil
}

func (in *inputState) deliverPut(ev Event[struct{}], allSynced bool) error {
	key := in.source.valueKey()
	old, isOther := in.carried[ev.Key]
	if isOther && old != key || !isOther && key != ev.Key && in.delivered[ev.Key] != (delivery{}) {
		in.forgetKey(ev.Key)
		if err := in.deleteStaleIf(allSynced); err != nil {
			return err
		}
	}

	in.delivered[ev.Key] = delivery{in.snapshotID, key == ev.Key}
	delete(in.owner, key)
	if key != ev.Key {
		if !isOther || old != key {
			in.copies[key]++
		}
		in.carried[ev.Key], in.owner[key] = key, ev.Key
		if d := in.delivered[key]; d.ownsItsKey {
			in.delivered[key] = delivery{snapshotID: d.snapshotID}
		}
	}

	delete(in.stale, key)
	delete(in.uncovered, key)
	if err := in.source.setValue(); err != nil && !onlyFieldErrors(err) {
		return fmt.Errorf("setting %q: %w", key, err)
	}

	return nil
}

// forgetKey forgets a key of the watch. Its value's Key becomes stale, unless another key of the watch carries it.
func (in *inputState) forgetKey(key string) {
	d, isKnown := in.delivered[key]
	if !isKnown {
		return
	}
	delete(in.delivered, key)

	valueKey, wasLatest := key, d.ownsItsKey
	if carried, isOther := in.carried[key]; isOther {
		valueKey, wasLatest = carried, in.owner[carried] == key
		delete(in.carried, key)
		in.copies[valueKey]--
	}

	if in.copies[valueKey] == 0 {
		delete(in.copies, valueKey)
	}
	if wasLatest {
		delete(in.owner, valueKey)
	}

	switch {
	case !in.isCarried(valueKey):
		in.stale[valueKey] = true
		delete(in.uncovered, valueKey)
	case wasLatest:
		in.uncovered[valueKey] = true
	}
}

// isCarried reports whether any key of the watch has a value with this Key.
func (in *inputState) isCarried(valueKey string) bool {
	_, isDelivered := in.delivered[valueKey]
	_, carriesOther := in.carried[valueKey]
	return isDelivered && !carriesOther || in.copies[valueKey] > 0
}

func (in *inputState) deleteStaleIf(allSynced bool) error {
	if !allSynced || len(in.stale) == 0 {
		return nil
	}
	return in.deleteStale()
}

// deleteStale deletes the stale keys from the part. After a failure the remaining keys stay stale for the next Follow.
func (in *inputState) deleteStale() error {
	for _, key := range slices.Sorted(maps.Keys(in.stale)) {
		if in.del != nil {
			if err := in.del(key); err != nil && !onlyFieldErrors(err) {
				return fmt.Errorf("deleting %q: %w", key, err)
			}
		}
		delete(in.stale, key)
	}
	return nil
}
