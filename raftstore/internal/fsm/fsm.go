// Package fsm is the Raft state machine: it applies log entries to an mvcc.State and publishes views of it.
package fsm

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// FSM owns the state, and publishes a view of it after each batch of entries. Raft calls it from one goroutine; the
// other methods are safe for concurrent use.
type FSM struct {
	Config
	Hub          *watch.Hub    // the registered watchers
	WatchSignal  chan struct{} // signals a new view to Hub.Run
	CommitSignal chan struct{} // signals a new view to the goroutine that sends commits to followers
	BatchSignal  chan struct{} // signals a new view to the goroutine that passes entries to Raft
	ExpirySignal chan struct{} // signals that the earliest expiry or the leader's term has changed

	Rivals contention.Rivals // the nodes and clients whose optimistic transactions keep failing

	st      *mvcc.State
	view    atomic.Pointer[mvcc.View]
	revs    watch.IndexWaiters // waiters for a revision
	applied watch.IndexWaiters // waiters for a log index

	logBytes atomic.Int64                // of all applied entries
	frozenAt atomic.Pointer[logPosition] // when the last attempt at a snapshot began
	snapAt   atomic.Pointer[logPosition] // of the last snapshot that was stored or restored; nil before the first
	entries  atomic.Uint64
	ops      atomic.Uint64
	restored atomic.Uint64

	restoreErr  error // of the last Restore
	committed   atomic.Pointer[func() uint64]
	unpublished int // batches that were applied since the last view

	retainedMu sync.Mutex
	retained   []*mvcc.View // views that Hub has yet to see: see TakeViews
}

const (
	maxRetainedViews = 64 // bounds the memory that a lagging hub pins

	// Publishing a view forces the next batch to copy the tree nodes that it changes. So while at least catchUpLag
	// committed entries remain to be applied, only one batch in maxUnpublished publishes a view.
	catchUpLag, maxUnpublished = 64, 4
)

// Config configures an FSM.
type Config struct {
	Out         *proposals.Queue
	MaxVersion  uint16                             // highest log entry version that this node supports
	OnLeases    func(touched []int64, all bool)    // leases were granted or ended, and the view reflects it
	OnHashCheck func(f *mvcc.Frozen, index uint64) // receives the state frozen at a hash check
	OnFault     func(error)                        // the state machine cannot continue
	Stop        func() error                       // returns an error once the node is closing
}

// New returns an FSM with an empty state.
func New(c Config) *FSM {
	m := &FSM{
		Config: c, st: mvcc.New(),
		WatchSignal: make(chan struct{}, 1), CommitSignal: make(chan struct{}, 1), ExpirySignal: make(chan struct{}, 1),
		BatchSignal: make(chan struct{}, 1),
	}
	m.view.Store(m.st.View())
	m.Hub = watch.New(m.View().Rev)
	return m
}

// View returns the newest view.
func (m *FSM) View() *mvcc.View { return m.view.Load() }

// Stats are an FSM's counters.
type Stats struct {
	Entries, Ops  uint64 // applied
	Restored      uint64 // snapshots that replaced the state
	LogBytes      int64  // of entries applied since the last snapshot
	SinceSnapshot uint64 // entries
}

// Stats returns the counters.
func (m *FSM) Stats() Stats {
	var at logPosition
	if last := m.snapAt.Load(); last != nil {
		at = *last
	}

	n := m.entries.Load()
	return Stats{n, m.ops.Load(), m.restored.Load(), m.logBytes.Load() - at.bytes, n - at.entries}
}

// RestoreErr returns the error of the last Restore, to explain why Raft did not start.
func (m *FSM) RestoreErr() error { return m.restoreErr }

// TakeViews returns the views that Hub must process, in order: the last view before each compaction, then the newest.
// Without the former, a slightly late hub could not tell which watchers the compacted changes affected.
func (m *FSM) TakeViews() []*mvcc.View {
	m.retainedMu.Lock()
	defer m.retainedMu.Unlock()
	views := append(m.retained, m.View())
	m.retained = nil
	return views
}

func (m *FSM) publishView() {
	m.unpublished = 0
	v := m.st.View()
	m.retainedMu.Lock()
	old := m.view.Swap(v)
	if old.Floor < v.Floor && m.Hub.Seen() < old.Rev && len(m.retained) < maxRetainedViews {
		m.retained = append(m.retained, old)
	}
	m.retainedMu.Unlock()

	m.applied.Reached(v.Applied)
	m.revs.Reached(v.Rev)
	for _, ch := range []chan struct{}{m.WatchSignal, m.CommitSignal, m.BatchSignal} {
		chans.Signal(ch)
	}
	if v.NextExpiry() != old.NextExpiry() || v.LeaderTerm != old.LeaderTerm {
		chans.Signal(m.ExpirySignal)
	}
}

// checkEntryVersion returns an error if the cluster writes entries of a version that this node does not support.
func (m *FSM) checkEntryVersion(st *mvcc.State) error {
	if v := st.Version(); v > m.MaxVersion {
		return fmt.Errorf("%w: the cluster writes log entries of version %d, this node knows those up to %d",
			mvcc.ErrVersion, v, m.MaxVersion)
	}
	return nil
}

// Apply implements raft.FSM. Raft calls ApplyBatch instead.
func (m *FSM) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch applies entries and publishes a view before it notifies local callers, so that they can read their own
// writes.
func (m *FSM) ApplyBatch(logs []*raft.Log) []any {
	var notifications []func()
	var attempts []mvcc.Attempt
	session, nonce := m.Out.Session()
	bytes := int64(0)

	// applyGroup keeps the outcomes only of this node's own groups, since only they have callers that wait here.
	applyGroup := func(l *raft.Log, g mvcc.Group) error {
		if g.Session != session && (g.Session != 0 || g.Seq != nonce) {
			_, err := m.st.ApplyGroup(l.Index, l.Term, g, nil)
			return err
		}

		outs := make([]mvcc.Outcome, len(g.Ops))
		id, err := m.st.ApplyGroup(l.Index, l.Term, g, func(i int, o mvcc.Outcome) { outs[i] = o })
		switch _, known := m.st.LastSequence(session); {
		case err != nil:
			return err
		case g.Session == 0:
			notifications = append(notifications, func() { m.Out.SessionOpened(g.Seq, id) })
		case id != 0:
			notifications = append(notifications, func() { m.Out.Applied(g.Session, g.Seq, g.Ops, outs) })
		case !known:
			notifications = append(notifications, func() { m.Out.SessionExpired(g.Session) })
		}

		return nil
	}

	for _, l := range logs {
		// A batch can be larger than the history. With a view after each compaction, the hub still sees all changes.
		if m.st.Floor() > m.View().Floor {
			m.publishView()
		}

		if l.Type == raft.LogCommand {
			bytes += int64(len(l.Data))
			err := mvcc.DecodeEntry(l.Data, m.MaxVersion, func(g mvcc.Group) error {
				m.ops.Add(uint64(len(g.Ops)))
				err := applyGroup(l, g)
				attempts = append(attempts, m.st.Attempts()...)
				return err
			})
			if err == nil {
				err = m.checkEntryVersion(m.st)
			}
			if err != nil {
				// Continuing would let this node's state diverge from that of its peers.
				m.OnFault(fmt.Errorf("applying log entry %d: %w", l.Index, err))
				runtime.Goexit()
			}
		}

		m.st.SetApplied(l.Index, l.Term)
	}

	m.logBytes.Add(bytes)
	m.entries.Add(uint64(len(logs)))
	m.unpublished++

	// A node that is catching up publishes only now and then, unless a local caller waits.
	if len(notifications) > 0 || m.unpublished == maxUnpublished || !m.isCatchingUp(logs[len(logs)-1].Index) {
		m.publishView()
		if touched := m.st.TakeTouchedLeases(); len(touched) > 0 {
			m.OnLeases(touched, false)
		}
	}

	m.Rivals.Record(attempts) // a caller whose turn comes must find the new view
	for _, f := range notifications {
		f()
	}

	if f, index := m.st.TakeHashCheck(); f != nil {
		m.OnHashCheck(f, index)
	}

	return make([]any, len(logs))
}

// RaftStarted records that Raft is running; committed returns its commit index. Until then Raft's constructor reports
// restore errors; from now on OnFault does.
func (m *FSM) RaftStarted(committed func() uint64) { m.committed.Store(&committed) }

// isCatchingUp reports whether many committed entries follow index.
func (m *FSM) isCatchingUp(index uint64) bool {
	committed := m.committed.Load()
	return committed != nil && (*committed)() >= index+catchUpLag
}

// WaitApplied returns a view that includes a log index. It fails with ctx's error, or with clusterparts.ErrClosed when
// done is closed.
func (m *FSM) WaitApplied(ctx context.Context, done <-chan struct{}, index uint64) (*mvcc.View, error) {
	err := m.applied.Wait(ctx, done, index, func() uint64 { return m.View().Applied })
	return m.View(), err
}

// WaitRevision is like WaitApplied, for a revision.
func (m *FSM) WaitRevision(ctx context.Context, done <-chan struct{}, rev uint64) (*mvcc.View, error) {
	err := m.revs.Wait(ctx, done, rev, func() uint64 { return m.View().Rev })
	return m.View(), err
}
