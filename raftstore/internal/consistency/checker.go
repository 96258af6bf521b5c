package consistency

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Config configures a Checker. All fields are required.
type Config struct {
	Self       datadir.NodeID
	Voters     func() []datadir.NodeID
	Broadcast  func(report []byte) // sends a report to all other nodes
	OnDiverged func(error)         // called when this node's state differs from the majority's
	Stop       <-chan struct{}
	Logger     *slog.Logger
}

// Checker hashes the states that the FSM freezes and compares the hashes with those of its peers. It is safe for
// concurrent use.
type Checker struct {
	cfg     Config
	reports ReportSet
	work    chan struct{}

	mu          sync.Mutex
	next        *mvcc.Frozen // waiting to be hashed, or nil
	index       uint64
	loggedIndex uint64 // last check for which a difference was logged
}

// NewChecker returns a Checker. The caller must call Run.
func NewChecker(cfg Config) *Checker { return &Checker{cfg: cfg, work: make(chan struct{}, 1)} }

// Submit queues a frozen state for hashing, replacing one that is still queued. It does not block.
func (a *Checker) Submit(f *mvcc.Frozen, index uint64) {
	a.mu.Lock()
	old := a.next
	a.next, a.index = f, index
	a.mu.Unlock()
	if old != nil {
		old.Release()
	}
	chans.Signal(a.work)
}

// HandleReport processes another node's report.
func (a *Checker) HandleReport(from datadir.NodeID, report []byte) {
	if r, err := DecodeReport(report); err == nil {
		a.reports.Add(from, r)
		a.actOnVerdict(r.Index, false)
	}
}

var errStopped = errors.New("consistency: stopped")

// hashPause follows every 1,024 keys or so (about a millisecond of work), so that hashing does not slow requests down.
const hashPause = 3 * time.Millisecond

// Run hashes submitted states until Config.Stop is closed.
func (a *Checker) Run() {
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	throttle := func() error {
		pause.Reset(hashPause)
		select {
		case <-pause.C:
			return nil
		case <-a.cfg.Stop:
			return errStopped
		}
	}

	last := uint64(0)
	for {
		select {
		case <-a.work:
		case <-a.cfg.Stop:
			return
		}

		a.mu.Lock()
		f, index := a.next, a.index
		a.next = nil
		a.mu.Unlock()

		if f == nil {
			continue
		}

		sum, err := f.Sum(throttle)
		f.Release()
		if err != nil {
			return
		}

		r := Report{Index: index, Format: mvcc.StreamFormat, Sum: sum}
		a.reports.Add(a.cfg.Self, r)
		a.cfg.Broadcast(r.Append(nil))
		a.actOnVerdict(index, false)
		a.actOnVerdict(last, true) // no more reports are expected for the previous check
		last = index
	}
}

// actOnVerdict stops this node or logs a difference, if the reports at index call for it.
func (a *Checker) actOnVerdict(index uint64, final bool) {
	v, others := a.reports.Evaluate(index, a.cfg.Self, a.cfg.Voters(), final)
	if v == Diverged {
		a.cfg.OnDiverged(fmt.Errorf("the state of %s at log index %d differs from that of the majority of voters",
			a.cfg.Self, index))
		return
	}

	if v != NoMajority && len(others) == 0 {
		return
	}

	a.mu.Lock()
	logged := a.loggedIndex >= index
	a.loggedIndex = max(a.loggedIndex, index)
	a.mu.Unlock()

	switch {
	case logged:
	case v == NoMajority:
		a.cfg.Logger.Error("the voters' states differ, and no majority agrees on one: compare them, or restore a backup",
			"index", index, "reported", others)
	default:
		a.cfg.Logger.Error("a voter's state differs from that of the majority", "index", index, "voters", others)
	}
}
