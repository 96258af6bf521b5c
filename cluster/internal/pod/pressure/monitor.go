// Package pressure keeps room for a node on its disk and in its memory. It says when there is too little (monitor.go),
// finds the pod that is the cause (cause.go), and holds disk space back for the store (reserve.go). It frees what
// nobody needs on each disk that pods use (disks.go), and notices a disk that has failed (diskcheck.go). On a disk the
// cause may be a claim (diskcause.go). A cause shows by its growth (growth.go) since an earlier count (census.go).
package pressure

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Room is cluster.Room.
type Room struct {
	DiskBytes, DiskFreeBytes     int64
	Inodes, InodesFree           int64
	MemoryBytes, MemoryFreeBytes int64
	PIDs, PIDsFree               int64
}

// Config is what the monitor needs of its node.
type Config struct {
	Dir string
	// These are as in cluster.PressureConfig, but Measure is required.
	Disk, Memory, Reserve int64
	Measure               func() Room
	// MeasurePods returns the memory and the process IDs that a bound on all pods leaves them. It may be nil.
	MeasurePods func() Room
	// Hold is how long a shortage counts after it has ended, so that the pod that caused it is not placed here again at
	// once.
	Hold time.Duration

	// Dirs returns those in which pods have files. Reclaim frees one piece of what no pod needs on a device, and
	// reports whether there was any. Bound is poddisk.Accounts.Bound. Each may be nil.
	Dirs    func() []string
	Reclaim func(ctx context.Context, device uint64) bool
	Bound   func(device uint64, spare poddisk.Amount)

	// Claims returns those of the node and those of the pods, and may be nil. OpenClaim is poddisk.Accounts.OpenClaim.
	Claims    func([]Pod) []Claim
	OpenClaim func(path string) *poddisk.Claim

	Pods func() []Pod
	// Evict returns when the pod's processes and files are gone, or ctx has ended.
	Evict func(ctx context.Context, p *workload.Pod, why evictions.Reason)
	// ReportDisk and ReportMemory get the reason for the node's condition, or "", after each measurement.
	ReportDisk, ReportMemory func(reason string)
	ReportPIDs               func(reason string) // the same; it may be nil
	Logger                   *slog.Logger
}

// Monitor is safe for concurrent use.
type Monitor struct {
	cfg     Config
	reserve reserve
	full    chan struct{} // a write has found the disk full
	room    atomic.Pointer[Room]

	// Only Run uses these.
	disk, inodes, memory, pids shortage
	disks                      []*disk // the first has disk and inodes
}

// shortage is the state of one resource.
type shortage struct {
	free, least  int64
	reason       string // empty: there is none
	seen         time.Time
	nextSearch   time.Time
	freeAtSearch int64
	fruitless    bool // the last search has found no pod
	isUndecided  bool // and the next may, once more has been freed or counted
	// spared is what each cause used when another pod first went in its place. It outlasts the shortage, as a slow leak
	// does.
	spared map[placement]int64

	baseline baseline
	history
}

type placement struct {
	pod      string
	revision uint64
}

func placementOf(p *workload.Pod) placement { return placement{p.Key(), p.Status.Placement} }

const (
	period        = time.Second
	evictPatience = 15 * time.Second
)

// New makes room for opening a node on a full disk, and does nothing more before Run.
func New(cfg Config) *Monitor {
	m := &Monitor{
		cfg:     cfg,
		reserve: reserveIn(cfg.Dir),
		full:    make(chan struct{}, 1),
	}

	room := cfg.Measure()
	m.room.Store(&room)
	if room.DiskBytes > 0 && room.DiskFreeBytes < releaseStep {
		m.reserve.release(releaseStep)
	}

	return m
}

// Room returns the last measurement.
func (m *Monitor) Room() Room { return *m.room.Load() }

// Run watches the node until ctx ends. Calls must not overlap.
func (m *Monitor) Run(ctx context.Context) error {
	ticker := time.NewTicker(period)
	defer ticker.Stop()

	for ctx.Err() == nil {
		m.measure()
		m.memory.renewBaseline(m.cfg.Pods, Pod.memory)
		m.pids.renewBaseline(m.cfg.Pods, Pod.processes)
		for _, d := range m.disks {
			m.takeCensus(ctx, d)
		}

		m.reclaim(ctx)
		if m.evictCause(ctx) {
			continue
		}

		select {
		case <-ticker.C:
		case <-m.awaitAlert():
		case <-m.full: // the reserve is going, so a search is worth its cost
			if m.disk.fruitless {
				m.disk.nextSearch = time.Time{}
			}
		case <-ctx.Done():
		}
	}

	return nil
}

func (m *Monitor) wake() { chans.Signal(m.full) }

func (m *Monitor) measure() {
	room := m.cfg.Measure()
	m.room.Store(&room)
	var ofPods Room
	if m.cfg.MeasurePods != nil {
		ofPods = m.cfg.MeasurePods()
	}

	m.observeMemory(room, ofPods)
	m.observePIDs(room, ofPods)

	m.cfg.ReportDisk(m.measureDisks(room))
	m.cfg.ReportMemory(m.memory.reason)

	if size := cmp.Or(m.cfg.Reserve, min(room.DiskBytes/10, 128<<20)); !m.disk.isAcute() {
		m.reserve.fill(size, room.DiskFreeBytes-2*m.disk.least) // so that it does not cause a shortage itself
	}
}

// observe ends a shortage only well above the threshold, since each change is a write and moves the scheduler.
func (s *shortage) observe(size, free, least int64, hold time.Duration, describe func() string) {
	if size <= 0 { // it is unknown
		least = 0
	}

	s.free, s.least = max(free, 0), least
	switch {
	case s.isAcute():
		s.seen = time.Now()
		if s.reason == "" {
			s.reason = "it has had less than " + describe()
		}
	case s.isAmple():
		s.history = history{}
		if time.Since(s.seen) >= hold {
			s.reason = ""
		}
	}
}

func (s *shortage) isAcute() bool  { return s.free < s.least }
func (s *shortage) isSevere() bool { return s.free < s.least/2 }
func (s *shortage) isAmple() bool  { return s.free-s.least >= s.least/4 }

// isSearchDue ends the pause after a fruitless search early if somebody takes more room.
func (s *shortage) isSearchDue() bool {
	hasWorsened := s.fruitless && s.freeAtSearch-s.free > s.trifle()
	return s.isAcute() && (hasWorsened || !time.Now().Before(s.nextSearch))
}

// search finds the cause of one shortage.
type search struct {
	*shortage
	signal evictions.Signal
	find   func(context.Context, []Pod) *cause
}

// evictCause evicts at most one pod, and reports whether it did.
func (m *Monitor) evictCause(ctx context.Context) bool {
	searches := []search{{&m.memory, evictions.Memory, m.findMemoryCause}, {&m.pids, evictions.PIDs, m.findPIDCause}}
	for _, r := range append(searches, m.listDiskSearches()...) {
		began := time.Now()
		if !r.isSearchDue() {
			continue
		}

		found := r.find(ctx, m.cfg.Pods())
		r.fruitless = found == nil
		r.freeAtSearch = r.free
		if r.fruitless && r.isUndecided {
			continue
		}
		if r.fruitless || ctx.Err() != nil { // the shortage may last for days, and a search reads all directories
			r.nextSearch = time.Now().Add(10 * time.Since(began))
			continue
		}

		m.evict(ctx, found, r.signal)

		// What has been freed may take a moment to show, and a second pod must not go for the same shortage.
		r.nextSearch = time.Now().Add(period / 2)
		return true
	}

	return false
}

// evict names another pod only in the node's log, since that pod may be another team's.
func (m *Monitor) evict(ctx context.Context, found *cause, signal evictions.Signal) {
	why := evictions.Reason{Signal: signal, Message: found.why}
	attrs := []any{"pod", found.pod.Key(), "reason", found.why}
	if found.inPlaceOf != nil {
		why.Message += "; it went in place of a pod with a higher priority"
		attrs = append(attrs, "cause", found.inPlaceOf.Key())
	}
	m.cfg.Logger.Warn("pod is evicted", attrs...)

	ctx, cancel := context.WithTimeout(ctx, evictPatience)
	defer cancel()
	m.cfg.Evict(ctx, found.pod, why)
}

func formatBytes(n int64) string { return poddisk.FormatBytes(n) }
