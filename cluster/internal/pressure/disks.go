package pressure

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/poddisk"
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
	name          string // in messages about the node
	bytes, inodes *shortage
	used          poddisk.Amount

	spare       poddisk.Amount // the last that Config.Bound was given
	nextReclaim time.Time
	looked      time.Time
	isFalling   bool // at its last rate it is short within a period
	isFreeing   bool // the last round has not freed all that nobody needs
}

func keepBytes(size int64) int64  { return min(size/10, 1<<30) }
func keepInodes(size int64) int64 { return min(size/20, 50_000) }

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
		d.used = poddisk.Amount{Bytes: room.DiskBytes - room.DiskFreeBytes, Inodes: room.Inodes - room.InodesFree}
		d.bytes.observe(room.DiskBytes, room.DiskFreeBytes, least, m.cfg.Hold, func() string {
			return formatBytes(least) + " free on " + d.name
		})
		d.inodes.observe(room.Inodes, room.InodesFree, keepInodes(room.Inodes), m.cfg.Hold, func() string {
			return fmt.Sprint(d.inodes.least, " inodes free on ", d.name)
		})

		m.boundPods(d, d.used != usedBefore)
		reason = cmp.Or(reason, d.bytes.reason, d.inodes.reason)
	}

	return reason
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
		m.disks = []*disk{{dir: m.cfg.Dir, name: "its disk", bytes: &m.disk, inodes: &m.inodes}}
	}
	m.disks[0].device, _ = poddisk.DeviceOf(m.cfg.Dir)

	if m.cfg.Dirs == nil {
		return
	}

	for _, dir := range m.cfg.Dirs() {
		device, exists := poddisk.DeviceOf(dir)
		if exists && !slices.ContainsFunc(m.disks, func(d *disk) bool { return d.device == device }) {
			m.disks = append(m.disks, &disk{
				dir: dir, device: device, name: "the disk of " + dir, bytes: new(shortage), inodes: new(shortage),
			})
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
func (s *shortage) needsRoom() bool { return s.reason != "" && s.free-s.least < s.least/4 }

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

// listDiskSearches has the bytes of each disk before its inodes.
func (m *Monitor) listDiskSearches() (searches []search) {
	for i, d := range m.disks {
		findByBytes := func(ctx context.Context, pods []Pod) *cause {
			found := d.findCause(ctx, pods, d.bytes, poddisk.Bytes)
			if found == nil && i == 0 && !d.bytes.isUndecided {
				return m.findGrowingClaims(ctx, pods)
			}
			return found
		}
		findByInodes := func(ctx context.Context, pods []Pod) *cause {
			return d.findCause(ctx, pods, d.inodes, poddisk.Inodes)
		}

		searches = append(searches, search{d.bytes, findByBytes}, search{d.inodes, findByInodes})
	}

	return searches
}

// findCause counts only what the pods have on this disk.
func (d *disk) findCause(ctx context.Context, pods []Pod, s *shortage, unit poddisk.Unit) *cause {
	s.isUndecided = d.isFreeing && s.free >= s.least/2
	if s.isUndecided {
		return nil
	}

	counts := countPods(ctx, pods)
	use := func(p Pod) int64 { return unit.Of(counts[p.Key()].ByDevice[d.device]) }

	// A pod that is over its limit has to go anyway, and may have been faster than the watch of its limits.
	for _, p := range pods {
		if p.Account == nil || use(p) <= s.trifle() {
			continue
		}
		if why := p.Account.Excess(counts[p.Key()]); why != "" {
			return &cause{p.Pod, why}
		}
	}

	unexplained := unit.Of(d.used)
	for _, p := range pods {
		unexplained -= use(p)
		s.isUndecided = s.isUndecided || counts[p.Key()].IsPartial
	}

	resource := ""
	if s == d.bytes {
		resource = poddisk.Resource
	}

	found := s.findVictim(pods, resource, use, func(int64) string { return "" })
	if found == nil {
		return nil
	}

	// A pod with very many files may turn out to be the cause, unless all that is not counted yet is less than this.
	count, used := counts[found.pod.Key()], use(Pod{Pod: found.pod})
	if s.isUndecided && !count.IsPartial && used < unexplained {
		return nil
	}

	found.why = d.explain(s, count, used, found.pod.Requests[resource])
	return found
}

func countPods(ctx context.Context, pods []Pod) map[string]*poddisk.Count {
	results := map[string]func(context.Context) *poddisk.Count{}
	for _, p := range pods {
		if p.Account != nil {
			results[p.Key()] = p.Account.Recount()
		}
	}

	ctx, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()

	counts := map[string]*poddisk.Count{}
	for _, p := range pods {
		counts[p.Key()] = &poddisk.Count{}
		if await := results[p.Key()]; await != nil {
			counts[p.Key()] = await(ctx)
		}
	}

	return counts
}

// explain says what the pod used, and what the node lacked.
func (d *disk) explain(s *shortage, count *poddisk.Count, used, request int64) string {
	if len(count.ByDevice) > 1 { // its largest part may lie on another disk
		count = &poddisk.Count{IsPartial: count.IsPartial}
	}

	atLeast := ""
	if count.IsPartial {
		atLeast = "at least "
	}

	if s == d.inodes {
		return fmt.Sprintf("it had %s%d files%s; the node had %d inodes free on %s, and needs %d",
			atLeast, used, count.DescribeLargest(poddisk.Inodes), s.free, d.name, s.least)
	}

	asked := "without a request"
	if request > 0 {
		asked = "with a request of " + formatBytes(request)
	}

	return fmt.Sprintf("it used %s%s of the disk%s, %s; the node had %s free on %s, and needs %s",
		atLeast, formatBytes(used), count.DescribeLargest(poddisk.Bytes), asked,
		formatBytes(s.free), d.name, formatBytes(s.least))
}

// measureClaims returns the bytes of a pod's claims on the node's own disk.
func (m *Monitor) measureClaims(ctx context.Context, p Pod) (bytes int64) {
	counter := poddisk.NewCounter()
	for _, dir := range p.Volumes {
		if device, _ := poddisk.DeviceOf(dir); device == m.disks[0].device {
			bytes += counter.Add(ctx, dir).Bytes
		}
	}
	return bytes
}
