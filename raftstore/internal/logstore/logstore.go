// Package logstore implements Raft's log store and stable store on a WAL, and keeps storage errors away from Raft. Raft
// panics on some of them, and continues with a wrong picture of its log on others.
package logstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/latency"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

const (
	votedForKey     = "LastVoteCand" // Raft's key for the candidate of its last vote
	hiddenCandidate = "\x00"         // no node's ID, and not nil, which would let Raft vote again
)

// errNotFound means that a key is missing. Raft recognizes it by its text.
var errNotFound = errors.New("not found")

// Store is Raft's log store and stable store. Before Attach, errors are returned. After Attach, a storage error goes to
// onFault, and then the calling goroutine, which belongs to Raft or its transport, exits.
//
// A leader's commands are written while Raft sends them to the followers, which saves one disk latency per write (Raft
// thesis, 10.2.1): see StoreLogs and WaitDurable.
type Store struct {
	AppendTimes latency.Histogram

	wal              *wal.Log
	attached         atomic.Bool
	onFault          func(error)
	needsFollowerAck func() bool
	wg               sync.WaitGroup
	writeStart       atomic.Pointer[time.Time] // of the append in progress; nil if there is none
	setStart         atomic.Pointer[time.Time] // the same for Set
	lastSet          atomic.Pointer[setTiming] // nil before the first
	syncTime         atomic.Int64              // see SyncTime
	leastSyncTime    time.Duration             // by the last append; only appends use it
	placeholder      atomic.Uint64             // see SetPlaceholder
	skipCommands     atomic.Bool               // see SkipCommands
	isVoteWhole      atomic.Bool               // the last call of Set stored a candidate; see Get

	mu      sync.RWMutex
	pending *pendingBatch // the batch that is being written or has failed; nil if there is none
	// The last two appends, which may exceed the WAL's cache. A follower learns with each that it may apply the one
	// before.
	recent [2][]wal.Record
}

// pendingBatch is a batch that Raft considers stored but that may not be on disk yet.
type pendingBatch struct {
	records []wal.Record
	done    chan struct{}
	err     error // valid once done is closed
}

// New returns a Store on w. fault must disconnect the node from its peers before it returns.
func New(w *wal.Log, fault func(error)) *Store { return &Store{wal: w, onFault: fault} }

// Attach is called once r has started. From then on storage errors no longer reach it.
func (l *Store) Attach(r *raft.Raft) {
	l.startFencing(func() bool { return r.State() == raft.Leader && countVoters(r) > 1 })
}

// startFencing implements Attach. needsFollowerAck reports whether this node leads and cannot commit without a
// follower.
func (l *Store) startFencing(needsFollowerAck func() bool) {
	l.needsFollowerAck = needsFollowerAck
	l.attached.Store(true)
}

func countVoters(r *raft.Raft) (n int) {
	f := r.GetConfiguration() // does not block
	if f.Error() != nil {
		return 0
	}

	for _, m := range f.Configuration().Servers {
		if m.Suffrage == raft.Voter {
			n++
		}
	}

	return n
}

// awaitPendingBatch waits for the asynchronous write, and ends the calling goroutine if it failed.
func (l *Store) awaitPendingBatch() error {
	if err := l.WaitDurable(math.MaxUint64); err != nil {
		return l.exitOnFault(err)
	}
	return nil
}

// WaitDurable waits until the entry at index is on disk. Raft counts the leader's copy as soon as StoreLogs returns, so
// the transport calls this before it reports a follower's acknowledgement.
func (l *Store) WaitDurable(index uint64) error {
	l.mu.RLock()
	a := l.pending
	l.mu.RUnlock()
	if a == nil || a.records[0].Index > index {
		return nil
	}
	<-a.done
	return a.err
}

// Wait waits for asynchronous writes. Call it after Raft has stopped.
func (l *Store) Wait() { l.wg.Wait() }

func (l *Store) exitOnFault(err error) error {
	if l.attached.Load() {
		l.onFault(err)
		runtime.Goexit()
	}
	return err
}

// FirstIndex returns the index of the oldest entry. Like LastIndex and DeleteRange it returns errors instead of
// exiting, because it also runs on the snapshot goroutine, whose caller waits for a result.
func (l *Store) FirstIndex() (uint64, error) {
	err := l.WaitDurable(math.MaxUint64)
	return l.wal.First(), err
}

// LastIndex returns the index of the newest entry.
func (l *Store) LastIndex() (uint64, error) {
	err := l.WaitDurable(math.MaxUint64)
	return l.wal.Last(), err
}

// IsMonotonic tells Raft that the log allows no gaps, so that Raft clears it when it installs a snapshot.
func (l *Store) IsMonotonic() bool { return true }

// OldestIndex returns the index of the oldest entry on disk, or 0 if there is none. It does not wait for a write.
func (l *Store) OldestIndex() uint64 { return l.wal.First() }

// SetPlaceholder makes an empty log pretend to have an entry of term 0 at index, and discard the entry that Raft
// replaces it with. 0 ends that.
func (l *Store) SetPlaceholder(index uint64) { l.placeholder.Store(index) }

func (l *Store) isPlaceholder(index uint64) bool { return index != 0 && index == l.placeholder.Load() }

// SkipCommands sets whether GetLog gives only the index and type of the commands before the last entry. It is for
// Raft's constructor, which reads the whole log to find the configurations.
func (l *Store) SkipCommands(skip bool) { l.skipCommands.Store(skip) }

func (l *Store) isSkippedCommand(index uint64) bool {
	if !l.skipCommands.Load() {
		return false
	}
	typ, ok := l.wal.RecordType(index)
	return ok && raft.LogType(typ) == raft.LogCommand && index < l.wal.Last()
}

// GetLog reads an entry.
func (l *Store) GetLog(index uint64, out *raft.Log) error {
	if l.isPlaceholder(index) {
		*out = raft.Log{Index: index, Type: raft.LogNoop}
		return nil
	}

	if l.isSkippedCommand(index) {
		*out = raft.Log{Index: index, Type: raft.LogCommand}
		return nil
	}

	if r := l.findInMemory(index); r != nil {
		*out = toRaftLog(r)
		return nil
	}

	r, err := l.wal.Get(index)
	if errors.Is(err, wal.ErrNotFound) {
		return raft.ErrLogNotFound
	}
	if err != nil {
		return l.exitOnFault(err)
	}

	*out = toRaftLog(&r)
	return nil
}

// findInMemory returns a record that is being written, or has just been, or nil.
func (l *Store) findInMemory(index uint64) *wal.Record {
	l.mu.RLock()
	defer l.mu.RUnlock()

	batches := [...][]wal.Record{l.recent[0], l.recent[1], nil}
	if l.pending != nil {
		batches[2] = l.pending.records
	}

	for _, records := range batches {
		if len(records) > 0 && index >= records[0].Index && index-records[0].Index < uint64(len(records)) {
			return &records[index-records[0].Index]
		}
	}
	return nil
}

func toRaftLog(r *wal.Record) raft.Log {
	return raft.Log{Index: r.Index, Term: r.Term, Type: raft.LogType(r.Type), Data: r.Data, Extensions: r.Extensions}
}

// StoreLog appends an entry.
func (l *Store) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs appends entries. On a leader that needs a follower to commit, commands may still be in the process of being
// written when it returns: see WaitDurable.
func (l *Store) StoreLogs(es []*raft.Log) error {
	if err := l.awaitPendingBatch(); err != nil {
		return err
	}

	if len(es) == 1 && l.isPlaceholder(es[0].Index) {
		return nil
	}

	rs := make([]wal.Record, len(es))
	commands := true
	for i, e := range es {
		rs[i] = wal.Record{Index: e.Index, Term: e.Term, Type: uint8(e.Type), Data: e.Data, Extensions: e.Extensions}
		commands = commands && e.Type == raft.LogCommand
	}

	if commands && len(rs) > 0 && l.attached.Load() && l.needsFollowerAck() {
		a := &pendingBatch{records: rs, done: make(chan struct{})}
		l.mu.Lock()
		l.pending = a
		l.mu.Unlock()
		l.wg.Go(func() { l.writePendingBatch(a) })
		return nil
	}

	if err := l.appendTimed(rs); err != nil {
		return l.exitOnFault(err)
	}

	return nil
}

// appendTimed appends to the WAL and records the start time and the duration. Calls never overlap.
func (l *Store) appendTimed(rs []wal.Record) error {
	now := time.Now()
	l.writeStart.Store(&now)
	defer l.writeStart.Store(nil)

	err := l.wal.Append(rs)
	took := time.Since(now)
	l.AppendTimes.Add(took)
	if err != nil {
		return err
	}
	l.updateSyncTime(rs, took)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent = [...][]wal.Record{l.recent[1], rs}
	return nil
}

// smallAppend is the size up to which an append's bytes take no time worth knowing.
const smallAppend = 16 << 10

// updateSyncTime keeps the estimate between two bounds. It is at most the time of any append, and at least the time in
// which a small append's bytes were written. Two appends must agree on the latter, since one may have met a hiccup.
func (l *Store) updateSyncTime(rs []wal.Record, took time.Duration) {
	size := 0
	for i := range rs {
		size += len(rs[i].Data)
	}

	least := time.Duration(float64(took) * smallAppend / float64(max(size, smallAppend)))
	l.syncTime.Store(int64(min(max(l.SyncTime(), min(least, l.leastSyncTime)), took)))
	l.leastSyncTime = least
}

// SlowSync is the SyncTime from which it pays to spend CPU on saving a sync. Below it, CPU is the limit.
const SlowSync = time.Millisecond

// SyncTime returns about what an append costs apart from its bytes.
func (l *Store) SyncTime() time.Duration { return time.Duration(l.syncTime.Load()) }

// CurrentWriteDuration returns how long the write in progress has taken so far, or 0 if there is none.
func (l *Store) CurrentWriteDuration(now time.Time) time.Duration {
	if t := cmp.Or(l.writeStart.Load(), l.setStart.Load()); t != nil {
		return now.Sub(*t)
	}
	return 0
}

func (l *Store) writePendingBatch(a *pendingBatch) {
	defer close(a.done)
	a.err = l.appendTimed(a.records)
	if a.err != nil {
		l.onFault(a.err)
		return
	}
	l.mu.Lock()
	l.pending = nil
	l.mu.Unlock()
}

// DeleteRange removes entries. On a storage error the node is disconnected before it returns.
func (l *Store) DeleteRange(lo, hi uint64) error {
	if err := l.WaitDurable(math.MaxUint64); err != nil {
		return err
	}

	l.mu.Lock()
	clear(l.recent[:])
	l.mu.Unlock()

	first, last := l.wal.First(), l.wal.Last()
	var err error
	switch {
	case last == 0 || hi < first || lo > last || lo > hi:
		return nil
	case lo <= first && hi >= last:
		err = l.wal.Reset(0)
	case lo <= first:
		err = l.wal.TruncateFront(hi + 1)
	case hi >= last:
		err = l.wal.TruncateBack(lo - 1)
	default:
		return fmt.Errorf("raftstore: deleting %d to %d from the middle of a log of %d to %d", lo, hi, first, last)
	}

	if err != nil && l.attached.Load() {
		l.onFault(err)
	}

	return err
}

// Set stores a value.
func (l *Store) Set(key, value []byte) error {
	err := l.setDurably(key, value)
	l.isVoteWhole.Store(err == nil && string(key) == votedForKey)
	return err
}

func (l *Store) setDurably(key, value []byte) error {
	if old, ok := l.wal.Stable(string(key)); ok && bytes.Equal(old, value) {
		return nil
	}

	// In a later term this node acknowledges entries as a follower, so those that it wrote as leader must be durable.
	if err := l.awaitPendingBatch(); err != nil {
		return err
	}

	now := time.Now()
	l.setStart.Store(&now)
	defer l.setStart.Store(nil)

	if err := l.wal.SetStable(string(key), value); err != nil {
		return l.exitOnFault(err)
	}

	timing := setTiming{endedAt: time.Now(), took: time.Since(now)}
	if last := l.lastSet.Load(); last != nil {
		timing.earlierTook = last.took
	}
	l.lastSet.Store(&timing)
	return nil
}

// setTiming is how long the last two writes of a term or vote have taken.
type setTiming struct {
	endedAt           time.Time
	took, earlierTook time.Duration
}

// VoteWriteTime returns about what a write of a term or vote costs, or 0 if none has ended since a time. Two writes
// must agree, since one may have met a hiccup.
func (l *Store) VoteWriteTime(since time.Time) time.Duration {
	last := l.lastSet.Load()
	if last == nil || last.endedAt.Before(since) {
		return 0
	}
	return min(last.took, last.earlierTook)
}

// Get returns a value, but hides whom this node voted for before its restart.
//
// Raft stores a vote in two writes, first the term and then the candidate. A crash between them leaves the new term
// with the candidate of an earlier vote. Raft would repeat that vote without comparing the logs, and could elect a node
// that lacks committed entries. With the candidate hidden, Raft refuses every further request in the vote's term. A
// later vote is whole, and must be repeated: a candidate asks again if a slow disk has made its request time out.
func (l *Store) Get(key []byte) ([]byte, error) {
	v, ok := l.wal.Stable(string(key))
	if !ok {
		return nil, errNotFound
	}
	if string(key) == votedForKey && !l.isVoteWhole.Load() {
		return []byte(hiddenCandidate), nil
	}
	return v, nil
}

// SetUint64 stores a number.
func (l *Store) SetUint64(key []byte, v uint64) error {
	return l.Set(key, binary.LittleEndian.AppendUint64(nil, v))
}

// GetUint64 returns a number.
func (l *Store) GetUint64(key []byte) (uint64, error) {
	v, ok := l.wal.Stable(string(key))
	if !ok || len(v) != 8 {
		return 0, errNotFound
	}
	return binary.LittleEndian.Uint64(v), nil
}
