package fsm

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

const (
	throttleEvery    = 1 << 20 // bytes
	maxThrottlePause = 100 * time.Millisecond
)

// throttledWriter pauses after each piece for as long as the piece took. A snapshot thus uses at most half of a disk
// and a CPU, which requests need too.
type throttledWriter struct {
	to      io.Writer
	written int
	began   time.Time
}

func (p *throttledWriter) Write(b []byte) (int, error) {
	n, err := p.to.Write(b)
	p.written += n
	if err != nil || p.written < throttleEvery {
		return n, err
	}

	rest := time.NewTimer(min(time.Since(p.began), maxThrottlePause))
	defer rest.Stop()

	<-rest.C
	p.written, p.began = 0, time.Now()
	return n, nil
}

// SnapshotThreshold returns the log size, slightly above base, at which a node takes a snapshot. It grows with the
// node's rank among all nodes, so that snapshots are staggered and writes continue at the speed of the other nodes.
func SnapshotThreshold(base int64, rank, nodes int) int64 {
	return base + base/4*int64(max(rank, 0))/int64(max(nodes, 1))
}

// TrailingLogs returns how many entries to retain for lagging followers: about a quarter of threshold bytes.
func (s Stats) TrailingLogs(threshold int64) uint64 {
	mean := max(s.LogBytes/int64(max(s.SinceSnapshot, 1)), 1)
	return uint64(max(threshold/4/mean, 16))
}

// logPosition is how much of the log has been applied since Open.
type logPosition struct {
	bytes   int64
	entries uint64
}

func (m *FSM) currentPosition() *logPosition {
	return &logPosition{m.logBytes.Load(), m.entries.Load()}
}

// Snapshot freezes the state. Raft calls it between batches.
func (m *FSM) Snapshot() (raft.FSMSnapshot, error) {
	m.frozenAt.Store(m.currentPosition())
	return &snapshot{m.st.Freeze(), m.Stop}, nil
}

// SnapshotStored makes Stats count from the last call of Snapshot, unless a later snapshot was restored meanwhile.
func (m *FSM) SnapshotStored() {
	last := m.snapAt.Load()
	if frozen := m.frozenAt.Load(); last == nil || frozen != nil && frozen.entries > last.entries {
		m.snapAt.CompareAndSwap(last, frozen)
	}
}

// Restore replaces the state once the new one has been read completely. A snapshot of an unsupported version is fatal,
// because the leader would resend it forever.
func (m *FSM) Restore(r io.ReadCloser) error {
	st, err := mvcc.Read(r, m.Stop)
	if err == nil {
		err = m.checkEntryVersion(st)
	}

	m.restoreErr = err
	if errors.Is(err, mvcc.ErrVersion) && m.committed.Load() != nil {
		m.OnFault(fmt.Errorf("installing a snapshot: %w", err))
	}
	if err != nil {
		return err
	}

	m.st = st
	m.restored.Add(1)
	m.snapAt.Store(m.currentPosition())
	m.publishView()
	m.OnLeases(nil, true)
	session, _ := m.Out.Session()
	last, known := st.LastSequence(session)
	m.Out.SnapshotRestored(last, known)
	return nil
}

type snapshot struct {
	f    *mvcc.Frozen
	stop func() error
}

func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	return s.f.Write(&throttledWriter{to: sink, began: time.Now()}, s.stop) // Raft closes the sink
}

func (s *snapshot) Release() { s.f.Release() }
