package agent

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// sizeRecord has the amounts that the containers of a resized pod run with. The next node process needs them to know
// which containers are still to be restarted. Like the pod's record it is not synced: after a reboot all start anew.
type sizeRecord struct {
	file string

	mu         sync.Mutex                        // held while the file is written, to keep the writes in order
	containers map[string]workload.ContainerSize // one that is missing has the size that was written
}

const sizeRecordFile = "pod.sizes.json"

// sizes returns the record of the present placement.
func (rc *reconciler) sizes() *sizeRecord {
	rc.mu.Lock()
	record := rc.resizing.record
	rc.mu.Unlock()

	if record != nil {
		return record
	}

	record = &sizeRecord{file: filepath.Join(rc.agent.cfg.Dirs.Of(rc.key), sizeRecordFile)}
	data, _ := os.ReadFile(record.file) // no container has had another size
	if json.Unmarshal(data, &record.containers) != nil || record.containers == nil {
		record.containers = map[string]workload.ContainerSize{}
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.resizing.record = cmp.Or(rc.resizing.record, record)
	return rc.resizing.record
}

func (s *sizeRecord) sizeOf(container string, r *workload.ResizeStatus) workload.ContainerSize {
	s.mu.Lock()
	defer s.mu.Unlock()
	if size, found := s.containers[container]; found {
		return size
	}
	return r.Written.Container(container)
}

// recordSize notes the amounts of a container. If the file cannot be written, the next node process may restart the
// container once more.
func (rc *reconciler) recordSize(size workload.ContainerSize) {
	s := rc.sizes()
	s.mu.Lock()
	defer s.mu.Unlock()

	s.containers[size.Name] = workload.ContainerSize{Name: size.Name, Requests: size.Requests, Limits: size.Limits}
	data, _ := json.Marshal(s.containers) // plain fields
	if err := atomicfile.Write(s.file, data); err != nil {
		rc.log.Warn("the size of a container is not recorded", "pod", rc.key, "container", size.Name, "error", err)
	}
}

// findGrant returns nil unless the placement of p is live, and has been granted another size than it was written with.
func (rc *reconciler) findGrant(p *workload.Pod) *workload.ResizeStatus {
	if row := rc.liveRow(p); row != nil && row.Status.Resize != nil && row.Status.Resize.Granted != nil {
		return row.Status.Resize
	}
	return nil
}

// withGrantedSize returns p, or a copy with the size that the pod has been granted since it was placed.
func (rc *reconciler) withGrantedSize(p *workload.Pod) *workload.Pod {
	if r := rc.findGrant(p); r != nil {
		return new(p.WithSize(*r.Granted))
	}
	return p
}

// sizeForRun returns the size that a container is described with. One that may be running keeps its amounts, so that
// they change only in the order of a resize.
func (rc *reconciler) sizeForRun(r *workload.ResizeStatus, container string, isResumed bool) workload.ContainerSize {
	size := r.Granted.Container(container)
	if isResumed {
		has := rc.sizes().sizeOf(container, r)
		size.Requests, size.Limits = has.Requests, has.Limits
	}
	return size
}

// withSizeForRun is sizeForRun for a whole pod.
func (rc *reconciler) withSizeForRun(p *workload.Pod, isResumed bool) {
	r := rc.findGrant(p)
	if r == nil {
		return
	}

	size := *r.Granted
	if isResumed && r.InProgress() {
		size = ceilingOf(*r.Previous, size)
	}

	size.Containers = nil
	for _, c := range r.Granted.Containers {
		size.Containers = append(size.Containers, rc.sizeForRun(r, c.Name, isResumed))
	}

	*p = p.WithSize(size)
}

// noteSizeAtStart is called for each run of a pod or a container, before the resizer can find the run.
func (rc *reconciler) noteSizeAtStart(r *runner.Running) {
	if !r.Resumed && rc.findGrant(&r.Pod) != nil {
		rc.recordSize(r.Size().Container(r.MainName()))
	}
}

// ceilingOf returns the size that has room for both.
func ceilingOf(old, next workload.Size) workload.Size {
	ceiling := next
	ceiling.Requests = greaterRequests(old.Requests, next.Requests)
	ceiling.SharedLimits = greaterLimits(old.SharedLimits, next.SharedLimits)

	ceiling.Containers = nil
	for _, c := range next.Containers {
		had := old.Container(c.Name)
		c.Requests, c.Limits = greaterRequests(had.Requests, c.Requests), greaterLimits(had.Limits, c.Limits)
		ceiling.Containers = append(ceiling.Containers, c)
	}

	return ceiling
}

func greaterRequests(a, b map[string]int64) map[string]int64 {
	greater := map[string]int64{}
	maps.Copy(greater, a)
	for name, amount := range b {
		greater[name] = max(greater[name], amount)
	}
	return greater
}

// greaterLimits takes no limit for the greatest.
func greaterLimits(a, b map[string]int64) map[string]int64 {
	greater := greaterRequests(a, b)
	maps.DeleteFunc(greater, func(name string, _ int64) bool { return a[name] <= 0 || b[name] <= 0 })
	return greater
}
