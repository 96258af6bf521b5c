package poddisk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Resource is the name of the disk in requests and limits.
const Resource = "ephemeral-storage"

// limitedFile in a pod's directory says that the pod was started under its limits.
const limitedFile = "pod.limited"

// A pod with a limit is counted each idleAge. It is counted sooner if the disks have lost as much room as the pod had
// left, which one call for each disk shows. A count that took long is kept for at least busyFactor times as long.
const (
	idleAge    = 10 * time.Second
	period     = 250 * time.Millisecond
	busyFactor = 4
)

// watch is what HoldLimits remembers of an account.
type watch struct {
	judged   *Count
	headroom int64 // of judged: the bytes that the pod can write before it may be over a limit
	lostThen int64 // what the disks had lost when the last count began
	begun    *counting
}

func (a *Account) readLimits(r *runner.Running) {
	waived := a.all.cfg.Waived
	if !slices.Contains(waived, workload.LimitEphemeralStorage) {
		a.limit = limitOfPod(&r.Pod)
		for i, c := range r.AllContainers() {
			a.containers[i].limit = c.Limits[Resource]
		}
	}

	if !slices.Contains(waived, workload.LimitVolumeSize) {
		for i := range a.volumes {
			v, _ := r.Volume(a.volumes[i].name)
			a.volumes[i].limit = v.SizeLimit
		}
	}

	if a.hasLimits() {
		a.spareEarlierPod()
	}
}

// limitOfPod is the most that the containers which run at one time may use together. As in Kubernetes, a container
// without a limit adds nothing.
func limitOfPod(p *workload.Pod) int64 {
	var lasting, most int64
	for i, c := range p.AllContainers() {
		sum := lasting + min(c.Limits[Resource], math.MaxInt64/2-lasting)
		most = max(most, sum)
		if c.Sidecar || i >= len(p.Init) {
			lasting = sum
		}
	}
	return lowest(most, max(p.SharedLimits[Resource], 0))
}

// MarkStart precedes the record of a pod, so that no pod of this program is taken for one of an earlier release.
func (all *Accounts) MarkStart(r *runner.Running) error {
	hasSizeLimit := slices.ContainsFunc(r.Pod.Volumes, func(v workload.Volume) bool { return v.SizeLimit > 0 })
	if r.Resumed || !hasSizeLimit && limitOfPod(&r.Pod) == 0 {
		return nil
	}

	dir := all.cfg.Dirs.Of(r.Key())
	err := os.MkdirAll(dir, 0o755)
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, limitedFile), nil, 0o600)
	}
	if err != nil {
		return fmt.Errorf("recording the limits of pod %s: %w", r.Key(), err)
	}

	return nil
}

// spareEarlierPod drops the limits of a pod that a release without them has started, since an upgrade restarts no pod.
// They hold from its next run.
func (a *Account) spareEarlierPod() {
	if _, err := os.Lstat(filepath.Join(a.all.cfg.Dirs.Of(a.key), limitedFile)); !errors.Is(err, fs.ErrNotExist) {
		return
	}

	a.isExempt, a.limit = true, 0
	for i := range a.containers {
		a.containers[i].limit = 0
	}
	for i := range a.volumes {
		a.volumes[i].limit = 0
	}
}

func (a *Account) hasLimits() bool {
	return a.limit > 0 || slices.ContainsFunc(a.volumes, func(v volume) bool { return v.limit > 0 })
}

// Holds reports whether the node enforces workload.LimitEphemeralStorage or workload.LimitVolumeSize for a pod.
func (all *Accounts) Holds(key, limit string) bool {
	a := all.Find(key)
	return !slices.Contains(all.cfg.Waived, limit) && (a == nil || !a.isExempt)
}

// HoldLimits evicts the pods that are over a limit, until ctx ends. Calls must not overlap.
func (all *Accounts) HoldLimits(ctx context.Context) error {
	var disks lossMeter
	for ctx.Err() == nil {
		all.mu.Lock()
		limited := slices.Collect(maps.Values(all.limited))
		all.mu.Unlock()

		if len(limited) == 0 {
			select {
			case <-all.wake:
			case <-ctx.Done():
			}
			continue
		}

		disks.measure(all.cfg.Disks())
		for _, a := range limited {
			a.countIfDue(disks.lost)
		}

		// A count that takes longer is judged in a later round.
		counting, cancel := context.WithTimeout(ctx, period)
		for _, a := range limited {
			a.watch.begun.await(counting)
			a.enforceLimits()
		}
		cancel()

		retry.Sleep(ctx, period)
	}

	return nil
}

// lossMeter adds up how much the free room of the disks has fallen. What has been freed is not subtracted.
type lossMeter struct {
	free map[uint64]int64 // by device
	lost int64
}

func (m *lossMeter) measure(dirs []string) {
	now := map[uint64]int64{}
	for _, dir := range dirs {
		device, _ := DeviceOf(dir)
		_, free, _ := MeasureDisk(dir)
		now[device] = free.Bytes
	}

	for device, free := range now {
		m.lost += max(m.free[device]-free, 0)
	}

	m.free = now
}

// chooseAge returns how old the last count may be, as renew takes it. lost is that of the lossMeter, which begins anew
// with each call of HoldLimits.
func (w *watch) chooseAge(lost int64) (minAge, factor time.Duration) {
	if lost-w.lostThen > w.headroom || lost < w.lostThen {
		return 0, busyFactor
	}
	return idleAge, idleFactor
}

func (a *Account) countIfDue(lost int64) {
	minAge, factor := a.watch.chooseAge(lost)
	current := a.renew(&a.files, minAge, factor, a.countFiles)
	if current != nil && current != a.watch.begun {
		a.watch.lostThen = lost
	}
	a.watch.begun = current
}

func (a *Account) enforceLimits() {
	count := a.files.lastCount()
	if count == nil || count == a.watch.judged {
		return
	}

	var why *evictions.Reason
	a.watch.judged = count
	a.watch.headroom, why = a.judge(count)
	if why != nil {
		a.all.cfg.Evict(a.key, a.placement, *a.withAdvice(why))
	}
}

// Excess says which limit a count of the pod's files is over, or returns nil.
func (a *Account) Excess(count *Count) (why *evictions.Reason) {
	if len(count.Containers) > 0 { // otherwise it is not complete
		_, why = a.judge(count)
	}
	return why
}

// ExcessBeforeStart counts the files that a pod has kept, and is otherwise like Excess. Large logs are removed if the
// pod is over a limit, since its user could not remove them.
func (a *Account) ExcessBeforeStart(ctx context.Context, p *workload.Pod) *evictions.Reason {
	if !a.hasLimits() {
		return nil
	}

	count := a.countFiles(ctx, NewCounter())
	for device := range count.ByDevice {
		if a.Excess(count) != nil && a.all.RemoveLargeLogs(p, device) {
			count = a.countFiles(ctx, NewCounter())
		}
	}

	return a.withAdvice(a.Excess(count))
}

// withAdvice tells the user of kept files what to do. why may be nil.
func (a *Account) withAdvice(why *evictions.Reason) *evictions.Reason {
	if why != nil && a.keepsFiles {
		why.Message += "; remove files before it is restarted"
	}
	return why
}

// judge returns how far the pod is from its nearest limit, or which limit it is over.
func (a *Account) judge(count *Count) (headroom int64, why *evictions.Reason) {
	headroom = math.MaxInt64
	isOver := func(used, limit int64, hasQuota bool) bool {
		if limit <= 0 {
			return false
		}

		left := limit - used
		if hasQuota { // a write that has failed at the limit is not to get the pod evicted for its log
			left += max(min(limit, math.MaxInt64/2)/10, 1<<20)
		}

		headroom = min(headroom, left)
		return left < 0
	}

	for i, v := range a.volumes {
		if used := count.Volumes[i].Used.Bytes; isOver(used, v.limit, v.project != nil) {
			return 0, newReason(evictions.VolumeLimit, "its volume %s used %s, and has a sizeLimit of %s",
				v.name, formatExcess(used, v.limit), FormatBytes(v.limit))
		}
	}

	a.mu.Lock()
	layers := maps.Clone(a.layers)
	a.mu.Unlock()

	hasQuota, podLimit := len(a.listProjects()) > 0, a.limit
	for _, l := range layers {
		hasQuota = hasQuota || l.MeasureWritable != nil || l.Allowance > 0 // such a layer may be full from its start
		podLimit = raise(podLimit, l.Allowance)
	}

	for i, c := range a.containers {
		c.limit = raise(c.limit, layers[c.name].Allowance)
		usage := count.Containers[i]
		if used := usage.Layer.Bytes + usage.Logs.Bytes; isOver(used, c.limit, hasQuota) {
			return 0, newReason(evictions.ContainerLimit,
				"its container %s used %s (%s), and has a limit of %s for %s",
				c.name, formatExcess(used, c.limit), count.describeParts(usage), FormatBytes(c.limit), Resource)
		}
	}

	if isOver(count.Total.Bytes, podLimit, hasQuota) {
		return 0, newReason(evictions.PodLimit, "it used %s%s, and its containers have a limit of %s for %s in all",
			formatExcess(count.Total.Bytes, podLimit), count.DescribeLargest(Bytes), FormatBytes(podLimit), Resource)
	}

	return headroom, nil
}

func (c *Count) describeParts(usage workload.ContainerDiskUsage) string {
	ofCommands := c.commands[usage.Name]

	text := FormatBytes(usage.Layer.Bytes-ofCommands) + " in files, "
	if ofCommands > 0 {
		text += FormatBytes(ofCommands) + " in the output of its commands, "
	}

	return text + FormatBytes(usage.Logs.Bytes) + " in its log"
}

func newReason(signal evictions.Signal, format string, args ...any) *evictions.Reason {
	return &evictions.Reason{Signal: signal, Message: fmt.Sprintf(format, args...)}
}
