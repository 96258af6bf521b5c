package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// PressureConfig says how much disk and memory a node keeps free. With less, the node has the condition DiskPressure or
// MemoryPressure. The condition keeps new pods away, and the node kills pods that exceed their request for
// "ephemeral-storage" or "memory": first one that has clearly taken the room, and otherwise the lowest priority. The
// condition ends when a quarter more than needed is free, and Config.Failover has passed. In the same way the node
// keeps a twentieth of its process IDs free, and at most 1,000, with the condition PIDPressure. The zero value works.
//
// If a claim fills the disk, the node kills the claim's pod and keeps the data. Pods with a Priority of 2,000,000,000
// or more are critical, and go last.
type PressureConfig struct {
	// Disk is the number of bytes to keep free on the disk of Config.Dir. Default: a tenth of the disk, and at most
	// 1 GiB. The node also keeps a twentieth of the inodes free, and at most 50,000. On the other file systems of
	// Attachment.Dirs and of its claims it keeps the defaults. Before it evicts for disk, it frees what no pod needs.
	Disk int64
	// Memory is the number of bytes of memory to keep available. Default: a twentieth of the memory, and at most
	// 512 MiB.
	Memory int64
	// Reserve is the number of bytes that a node with Config.Run holds in the file Dir/reserve, and releases for its
	// store when the disk is full. The reserve needs Linux, and a Parts.Store without an FS. Negative: no reserve.
	// Default: a tenth of the disk, and at most 128 MiB.
	Reserve int64
	// Measure is called by Open, and then about once a second, or more often while the disk fills fast. Default: the
	// system's figures. Memory is measured on Linux, where the limit of a container counts too. The disk is measured on
	// Linux, macOS and FreeBSD.
	Measure func() Room
	// CheckDisk is called every 5 s, and returns an error while the disk of Config.Dir has failed. The node then has
	// the condition DiskFailure, which keeps new pods away. So it has while a call takes longer than Config.Failover,
	// or 30 s if that is longer. The error's text should not change from call to call. Default: the node opens a small
	// file for writing, and writes it once in Config.ProbeInterval; a read-only file system and an I/O error count as a
	// failure.
	CheckDisk func() error
}

// Room is the size of a node's disk and memory, its number of process IDs, and how much of each is free. A size of 0
// means unknown.
type Room struct {
	DiskBytes, DiskFreeBytes     int64
	Inodes, InodesFree           int64
	MemoryBytes, MemoryFreeBytes int64
	PIDs, PIDsFree               int64 // each thread takes one
}

// MeasureSpareDisk is that of addonhost.Node.
func (w *wiring) MeasureSpareDisk(dir string) int64 {
	cfg := pressure.Config{Dir: w.cfg.Dir}
	if c := w.parts.Pressure; c != nil {
		cfg.Disk = c.Disk
	}
	return cfg.MeasureSpare(dir)
}

// wirePressure comes first, since the other parts may need the reserve to open.
func (w *wiring) wirePressure() error {
	c := w.parts.Pressure
	if c == nil {
		return nil
	}

	cfg := pressure.Config{
		Dir:          w.cfg.Dir,
		Disk:         c.Disk,
		Memory:       c.Memory,
		Reserve:      c.Reserve,
		Hold:         w.cfg.Failover,
		Logger:       w.log,
		Measure:      func() pressure.Room { return pressure.Measure(w.cfg.Dir) },
		ReportDisk:   func(reason string) { w.conditions.Report(conditions.DiskPressure, reason) },
		ReportMemory: func(reason string) { w.conditions.Report(conditions.MemoryPressure, reason) },
		ReportPIDs:   func(reason string) { w.conditions.Report(conditions.PIDPressure, reason) },
		MeasurePods:  w.measureAddonsRoom,
		Pods:         func() []pressure.Pod { return nil },
	}
	if measure := c.Measure; measure != nil {
		cfg.Measure = func() pressure.Room { return pressure.Room(measure()) }
	}

	if w.cfg.Run != nil {
		cfg.Pods = func() []pressure.Pod { return w.addAddonsUsage(w.agent.Evictable()) }
		cfg.Evict = func(ctx context.Context, p *workload.Pod, why evictions.Reason) {
			w.agent.EvictForRoom(ctx, p, why)
		}
		cfg.Dirs, cfg.Reclaim = w.listWatchedDirs, w.reclaimDisk
		cfg.Claims, cfg.OpenClaim = w.listStoredClaims, w.openClaimAccount
		cfg.Bound = func(device uint64, spare workload.DiskAmount) { w.agent.Disk().Bound(device, spare) }
	}

	guarded := w.cfg.Run != nil && w.parts.Store != nil && w.parts.Store.FS == nil
	if !guarded {
		cfg.Reserve = -1
	}

	if err := retry.CatchPanic(func() error { w.pressure = pressure.New(cfg); return nil }); err != nil {
		return fmt.Errorf("cluster: Parts.Pressure.Measure: %w", err)
	}

	if guarded {
		store := *w.parts.Store
		store.FS = w.pressure.Guard(w.ctx, wal.OS())
		w.parts.Store = &store
	}

	return nil
}

func (w *wiring) watchDisk() {
	check := pressure.DiskCheck{
		Check:    w.parts.Pressure.CheckDisk,
		Patience: max(w.cfg.Failover, 30*time.Second),
		Report:   func(reason string) { w.conditions.Report(conditions.DiskFailure, reason) },
	}
	if check.Check == nil {
		check.Check = pressure.CheckByWriting(w.cfg.Dir, w.cfg.ProbeInterval)
	}

	check.Run(w.ctx)
}

// gossipTime is enough for a change of attributes to reach the other servers.
const gossipTime = time.Second

// explainStoreStop returns why the store has stopped. If its disk has failed, the server first tells the others by
// gossip, which needs no disk, and the leader writes the condition into the server's row.
func (s *server) explainStoreStop() error {
	fault := s.Store.Err()
	if !errors.Is(fault, raftstore.ErrStorage) || s.parts.Gossip == nil || len(s.otherPeers()) == 0 {
		return fault
	}

	err := s.Members.Set(func(a *membership.Attributes) {
		all := map[string]string{state.DiskFailure: events.Shorten("its store has stopped: " + fault.Error())}
		maps.Copy(all, a.Conditions)
		a.Conditions = all
	})
	if err == nil {
		retry.Sleep(s.ctx, gossipTime)
	}

	return fault
}

func (s *server) gossipedConditions(name string) map[string]string {
	if s.Members == nil {
		return nil
	}
	member, _ := s.Members.Member(name)
	return member.Attributes.Conditions
}

// measureAddonsRoom returns, of the addons' bounds on memory and on process IDs, those with the least that is free.
func (w *wiring) measureAddonsRoom() (least pressure.Room) {
	for _, a := range w.attachedAddons() {
		if a.Room == nil {
			continue
		}

		room := measureByAddon(w, a, a.Room)
		if room.MemoryBytes > 0 && (least.MemoryBytes == 0 || room.MemoryFreeBytes < least.MemoryFreeBytes) {
			least.MemoryBytes, least.MemoryFreeBytes = room.MemoryBytes, room.MemoryFreeBytes
		}
		if room.PIDs > 0 && (least.PIDs == 0 || room.PIDsFree < least.PIDsFree) {
			least.PIDs, least.PIDsFree = room.PIDs, room.PIDsFree
		}
	}

	return least
}

// addAddonsUsage lets each pod count with what an addon knows of it, where that is more than its runs report.
func (w *wiring) addAddonsUsage(pods []pressure.Pod) []pressure.Pod {
	for i, p := range pods {
		pods[i].Usage = func() runner.Usage {
			u := p.Usage()
			for _, a := range w.attachedAddons() {
				if a.MeasurePod != nil {
					held := measureByAddon(w, a, func() runner.Usage { return a.MeasurePod(*p.Pod) })
					u.Memory, u.Processes = max(u.Memory, held.Memory), max(u.Processes, held.Processes)
				}
			}
			return u
		}
	}

	return pods
}

// measureByAddon returns the zero value if measure panics.
func measureByAddon[T any](w *wiring, a attachedAddon, measure func() T) (result T) {
	if err := retry.CatchPanic(func() error { result = measure(); return nil }); err != nil {
		w.log.Warn("an addon has failed to measure its pods", "addon", a.name, "error", err)
	}
	return result
}
