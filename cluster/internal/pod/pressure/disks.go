package pressure

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
)

const (
	// reclaimPatience bounds one round of freeing what nobody needs, and countPatience the wait for the pods' counts.
	// The node watches nothing else meanwhile.
	reclaimPatience = time.Second
	countPatience   = time.Second
	// alertPeriod is the time to the next look at a disk that may be short within the usual period.
	alertPeriod = 100 * time.Millisecond
)

// disk is a file system on which pods have files.
type disk struct {
	dir           string
	device        uint64
	name          string // in the reasons for evictions
	bytes, inodes *shortage
	size, used    poddisk.Amount
	census        census
	claims        map[string]*poddisk.Claim // by path

	spare       poddisk.Amount // the last that Config.Bound was given
	nextReclaim time.Time
	looked      time.Time
	isFalling   bool // at its last rate it is short within a period
	isFreeing   bool // the last round has not freed all that nobody needs
}

func newDisk(dir, name string, bytes, inodes *shortage) *disk {
	d := &disk{dir: dir, name: name, bytes: bytes, inodes: inodes}
	d.device, _ = poddisk.DeviceOf(dir)
	d.census.used = poddisk.Amount{Bytes: math.MaxInt64, Inodes: math.MaxInt64} // until it has had enough room
	return d
}

func keepBytes(size int64) int64  { return min(size/10, 1<<30) }
func keepInodes(size int64) int64 { return min(size/20, 50_000) }

// maxMargin bounds the room that MeasureSpare leaves above the threshold, for what pods and the store write meanwhile.
const maxMargin = 512 << 20

// MeasureSpare returns how many bytes may be written below dir before its disk comes near the threshold of a shortage.
// It uses only Dir and Disk.
func (c Config) MeasureSpare(dir string) int64 {
	var room Room
	measureDisk(dir, &room)
	if room.DiskBytes <= 0 {
		return math.MaxInt64 / 2
	}

	least := keepBytes(room.DiskBytes)
	if c.Disk > 0 {
		own, _ := poddisk.DeviceOf(c.Dir)
		if device, _ := poddisk.DeviceOf(dir); device == own {
			least = c.Disk
		}
	}

	return room.DiskFreeBytes - least - min(least/2, maxMargin)
}

// measureDisks takes the node's own disk from room. It returns the reason for the node's condition.
func (m *Monitor) measureDisks(room Room) (reason string) {
	m.listDisks()
	for i, d := range m.disks {
		least := cmp.Or(m.cfg.Disk, keepBytes(room.DiskBytes))
		if i > 0 {
			room = Room{}
			measureDisk(d.dir, &room)
			least = keepBytes(room.DiskBytes)
		}

		d.noteRate(room.DiskFreeBytes, least)
		usedBefore := d.used
		d.size = poddisk.Amount{Bytes: room.DiskBytes, Inodes: room.Inodes}
		d.used = poddisk.Amount{Bytes: room.DiskBytes - room.DiskFreeBytes, Inodes: room.Inodes - room.InodesFree}
		d.bytes.observe(room.DiskBytes, room.DiskFreeBytes, least, m.cfg.Hold, func() string {
			return formatBytes(least) + " free on the disk of " + d.dir
		})
		d.inodes.observe(room.Inodes, room.InodesFree, keepInodes(room.Inodes), m.cfg.Hold, func() string {
			return fmt.Sprint(d.inodes.least, " inodes free on the disk of ", d.dir)
		})

		m.boundPods(d, d.used != usedBefore)
		reason = cmp.Or(reason, d.bytes.describe(), d.inodes.describe())
	}

	return reason
}

// describe returns the reason for the node's condition. That names no claim, since other teams may read it.
func (s *shortage) describe() string {
	if s.blamed == "" {
		return s.reason
	}
	return s.reason + "; the cause is a claim, which the node's log names"
}

// noteRate precedes the observation of free.
func (d *disk) noteRate(free, least int64) {
	lost, elapsed := float64(d.bytes.free-free), time.Since(d.looked)
	if elapsed >= alertPeriod/2 {
		d.isFalling = free >= least && lost*period.Seconds() > float64(free-least)*elapsed.Seconds()
	}
	d.looked = time.Now()
}

// awaitAlert returns nil unless a disk needs a look before the period is over.
func (m *Monitor) awaitAlert() <-chan time.Time {
	if slices.ContainsFunc(m.disks, func(d *disk) bool { return d.isFalling }) {
		return time.After(alertPeriod)
	}
	return nil
}

// listDisks adds those that are new. The node's own is the first.
func (m *Monitor) listDisks() {
	if len(m.disks) == 0 {
		m.disks = []*disk{newDisk(m.cfg.Dir, "its disk", &m.disk, &m.inodes)}
	}
	m.disks[0].device, _ = poddisk.DeviceOf(m.cfg.Dir)

	if m.cfg.Dirs == nil {
		return
	}

	for _, dir := range m.cfg.Dirs() {
		device, exists := poddisk.DeviceOf(dir)
		if exists && !slices.ContainsFunc(m.disks, func(d *disk) bool { return d.device == device }) {
			m.disks = append(m.disks, newDisk(dir, "the disk of "+dir, new(shortage), new(shortage)))
		}
	}
}

// boundPods lets each quota grow until half of what the node keeps free is gone. A pod that gets there has caused a
// shortage, and is evicted. The bound does not fall during a shortage, or the writes of its neighbours would fail.
//
// The bound is renewed whenever the disk has changed, since a pod may have taken just what another has freed.
func (m *Monitor) boundPods(d *disk, hasChanged bool) {
	next := func(s *shortage, last int64) int64 {
		spare := max(s.free-s.least/2, s.free/2)
		if s.least == 0 || last > 0 && (s.isAcute() || max(spare-last, last-spare) <= s.least/4) {
			return last
		}
		return spare
	}

	spare := poddisk.Amount{Bytes: next(d.bytes, d.spare.Bytes), Inodes: next(d.inodes, d.spare.Inodes)}
	isDue := spare != d.spare || hasChanged && !d.bytes.isAcute() && !d.inodes.isAcute()
	if isDue && m.cfg.Bound != nil {
		d.spare = spare
		m.cfg.Bound(d.device, spare)
	}
}

// needsRoom is true until there is enough to end the condition.
func (s *shortage) needsRoom() bool { return s.reason != "" && !s.isAmple() }

// reclaim frees what nobody needs on the disks that are short, and no more than ends the shortage.
func (m *Monitor) reclaim(ctx context.Context) {
	for _, d := range m.disks {
		began := time.Now()
		d.isFreeing = false
		if m.cfg.Reclaim == nil || began.Before(d.nextReclaim) {
			continue
		}

		for (d.bytes.needsRoom() || d.inodes.needsRoom()) && !d.isFreeing && ctx.Err() == nil {
			attempt := time.Now()
			hasFreed := m.cfg.Reclaim(ctx, d.device)
			m.measure()    // also if it reports nothing, since it may have removed scraps
			if !hasFreed { // the shortage may last for days
				d.nextReclaim = time.Now().Add(10 * time.Since(attempt))
				break
			}

			d.isFreeing = time.Since(began) >= reclaimPatience
		}
	}
}
