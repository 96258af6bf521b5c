package dispatcher

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	maxEventNames = 256 // bytes of its reason and field path
	maxEventCount = 1 << 16
	maxEventAge   = time.Minute
	maxRecentPods = 256 // about as many as one batch has events
)

// takeEvents drops the events of all pods but the worker's own.
func (s *session) takeEvents(ctx context.Context, batch []podevents.Event) (wantsMore bool, _ error) {
	x, err := s.index.Await(ctx)
	if err != nil {
		return false, err
	}

	for _, e := range batch {
		if !isWellFormed(e) || !s.isOwnEvent(e, x.Pod(e.Pod)) {
			continue
		}

		e.Node = s.worker
		if age := time.Since(e.Time); age < 0 || age > maxEventAge {
			e.Time = time.Now().UTC()
		}

		s.cfg.Events.Add(e)
	}

	return s.cfg.Events.WantsMore(), nil
}

func isWellFormed(e podevents.Event) bool {
	return len(e.Reason)+len(e.FieldPath) <= maxEventNames && 0 < e.Count && e.Count <= maxEventCount
}

// isOwnEvent takes the pod that has the event's key now, or nil.
func (s *session) isOwnEvent(e podevents.Event, p *workload.Pod) bool {
	isPlacedHere := p != nil && p.Status.Node == s.worker && p.UID() == e.UID
	return isPlacedHere || s.recentPods.has(e.Pod, e.UID)
}

// recentPods are the last pods that a worker has written. A pod's last events come after its release, when no row says
// whose pod it was. It is safe for concurrent use.
type recentPods struct {
	seed maphash.Seed

	mu     sync.Mutex
	hashes []uint64 // the oldest first
}

func (r *recentPods) hashPod(key, uid string) uint64 {
	return maphash.Comparable(r.seed, [2]string{key, uid})
}

func (r *recentPods) add(p *workload.Pod) {
	hash := r.hashPod(p.Key(), p.UID())

	r.mu.Lock()
	defer r.mu.Unlock()

	// A pod's reports follow each other closely, so it is near the end. A map would cost each worker more memory.
	for i, known := range slices.Backward(r.hashes) {
		if known == hash {
			r.hashes = slices.Delete(r.hashes, i, i+1)
			break
		}
	}

	if len(r.hashes) == maxRecentPods {
		r.hashes = slices.Delete(r.hashes, 0, 1)
	}
	r.hashes = append(r.hashes, hash)
}

func (r *recentPods) has(key, uid string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.hashes, r.hashPod(key, uid))
}
