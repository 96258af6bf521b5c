package podstream

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"io"
	"math"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// quota bounds the calls of one kind that a Client has under way on one node. A pod may begin a call while it has fewer
// than own, or fewer than are left of shared. So one pod gets at most half of shared, and no pod is ever shut out.
type quota struct {
	own, shared int
	// A call stops waiting with err if none of its pod's has made room for patience.
	patience time.Duration
	err      error
}

var (
	errStuck = fmt.Errorf("the pod has too many calls of this kind, and none ends: %w", session.ErrLimit)

	// streamQuota is for commands, logs and ports, which are mostly idle. callQuota is for each other method.
	streamQuota = quota{own: 32, shared: 2048, patience: time.Minute, err: errStuck}
	callQuota   = quota{own: 16, shared: 256, patience: time.Minute, err: errStuck}

	// dialQuota is for the requests that the node has not answered yet. An answer waits for the CPU as the node's
	// heartbeat does, so a node that falls behind gets new calls more slowly.
	dialQuota = quota{
		own:      1,
		shared:   16,
		patience: 15 * time.Second,
		err:      fmt.Errorf("the node does not answer: %w", io.ErrUnexpectedEOF),
	}
)

// quotaOfStreams is for Exec, Logs and DialPod. It bounds only the pods that are made for strangers' use, since an
// ordinary pod's connections may be many and may last for days.
func quotaOfStreams(pod *workload.Pod) quota {
	if pod.Status.Taken != nil || pod.KeepFiles {
		return streamQuota
	}
	return quota{own: math.MaxInt}
}

// lineKey names a line. Each kind of call has its own, since the calls of one kind may be waiting for those of another,
// as a download that is piped into an upload does.
type lineKey struct{ node, kind string }

// admission makes calls wait at their caller, where they hold nothing of the pod's node. The zero value is ready.
type admission struct {
	mu    sync.Mutex
	lines map[lineKey]*line // those in use
}

type line struct {
	total int
	pods  map[string]*podCalls // those with an active call; no other has a waiting one
}

type podCalls struct {
	quota
	active  int
	waiting list.List // of chan struct{}, which is closed at the call's turn
	moved   time.Time
}

// open calls dial in its turn. After a success, the caller calls release at the end of the stream, at least once.
func (a *admission) open(
	ctx context.Context, key lineKey, pod string, q quota, dial func() error,
) (release func(), _ error) {
	if err := a.enter(ctx, key, pod, q); err != nil {
		return nil, err
	}
	release = sync.OnceFunc(func() { a.leave(key, pod, true) })

	dialing := lineKey{node: key.node}
	err := a.enter(ctx, dialing, pod, dialQuota)
	if err == nil {
		err = dial()
		a.leave(dialing, pod, err == nil)
	}

	if err != nil {
		release()
		return nil, err
	}

	return release, nil
}

func (a *admission) enter(ctx context.Context, key lineKey, pod string, q quota) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	l, calls := a.findOrAdd(key, pod)
	calls.quota = q // it changes when the pod is taken

	turn := make(chan struct{})
	place := calls.waiting.PushBack(turn)
	l.admitWaiting(calls)

	for left := q.patience; !chans.IsClosed(turn); left = q.patience - time.Since(calls.moved) {
		if ctx.Err() != nil || left <= 0 {
			calls.waiting.Remove(place)
			return fmt.Errorf("cluster: waiting for a turn on %s: %w", key.node, cmp.Or(context.Cause(ctx), q.err))
		}

		a.mu.Unlock()
		select {
		case <-turn:
		case <-ctx.Done():
		case <-time.After(left):
		}
		a.mu.Lock()
	}

	return nil
}

// findOrAdd needs mu.
func (a *admission) findOrAdd(key lineKey, pod string) (*line, *podCalls) {
	if a.lines == nil {
		a.lines = map[lineKey]*line{}
	}
	if a.lines[key] == nil {
		a.lines[key] = &line{pods: map[string]*podCalls{}}
	}

	l := a.lines[key]
	if l.pods[pod] == nil {
		l.pods[pod] = new(podCalls)
	}

	return l, l.pods[pod]
}

// leave follows a successful enter. isProgress renews the patience of the calls that wait.
func (a *admission) leave(key lineKey, pod string, isProgress bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	l := a.lines[key]
	calls := l.pods[pod]
	calls.active--
	l.total--
	if isProgress {
		calls.moved = time.Now()
	}

	for _, others := range l.pods {
		l.admitWaiting(others)
	}

	if calls.active == 0 {
		delete(l.pods, pod)
	}
	if l.total == 0 {
		delete(a.lines, key)
	}
}

// admitWaiting needs mu.
func (l *line) admitWaiting(calls *podCalls) {
	for calls.waiting.Len() > 0 && calls.active < max(calls.own, calls.shared-l.total) {
		close(calls.waiting.Remove(calls.waiting.Front()).(chan struct{}))
		calls.active++
		l.total++
	}
}
