package feed

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// Change is what a barrier waits for.
type Change struct {
	Revision uint64 `json:"revision"`
	// Pod is the key of one that is about to start, or with Stops to stop. Without it the change is all up to Revision.
	Pod   string `json:"pod,omitempty"`
	Stops bool   `json:"stops,omitempty"`
}

var errGone = errors.New("the worker has another server, or no lease")

// Confirm notes that the worker's data planes have reached a revision.
func (f *Feed) Confirm(rev uint64) {
	f.index.mu.Lock()
	defer f.index.mu.Unlock()

	before, _ := f.reached.Get()
	rev = min(rev, f.sent)
	f.reached.Set(rev)

	if rev >= f.touchedAt {
		f.behindSince = time.Time{}
	} else if rev > before {
		f.behindSince = time.Now()
	}

	f.isUnknown = false
	if rev >= f.policyAt {
		delete(f.index.behindOnPolicy, f.Subscription)
	}
}

// awaited is a worker that has yet to confirm a revision.
type awaited struct {
	*Subscription
	revision uint64
	deadline time.Time
}

// WaitConfirmed waits for those of this server's workers whom a change concerns, except for those that have been behind
// for too long.
func (x *Index) WaitConfirmed(ctx context.Context, c Change) error {
	if err := x.WaitRevision(ctx, c.Revision); err != nil {
		return err
	}

	for _, w := range x.listAwaited(c) {
		limited, cancel := context.WithDeadline(ctx, w.deadline)
		_ = w.reached.Wait(limited, w.revision) // otherwise it has gone, or lags
		cancel()
	}

	if chans.IsClosed(x.ended) {
		return ErrEnded
	}

	return context.Cause(ctx)
}

func (x *Index) listAwaited(c Change) (all []awaited) {
	x.mu.Lock()
	defer x.mu.Unlock()

	add := func(s *Subscription, touchedAt uint64) {
		if s.isUnknown && s.feed == nil { // its first update will be later than that
			touchedAt = c.Revision
		} else if s.isUnknown {
			touchedAt = s.touchedAt
		}
		if reached, _ := s.reached.Get(); reached < min(touchedAt, c.Revision) && s.behindFrom <= c.Revision {
			all = append(all, awaited{s, min(touchedAt, c.Revision), s.behindSince.Add(x.cfg.Patience)})
		}
	}

	concerned := maps.Values(x.subscriptions)
	if c.Pod != "" {
		concerned = maps.Keys(x.holdersOfPod(c))
	}

	for s := range concerned {
		add(s, s.touchedAt)
	}

	for s := range x.behindOnPolicy { // a policy that denies a pod need not name it
		if s.isUnknown || !c.Stops {
			add(s, s.policyAt)
		}
	}

	return all
}

func (x *Index) holdersOfPod(c Change) map[*Subscription]int32 {
	switch p := x.pods[schema.Pods+c.Pod]; {
	case p == nil:
		return nil
	case c.Stops:
		return x.holdersOf(topicID{membersOf, p.identity.name})
	default:
		return x.holdersOf(topicID{policyPeers, p.identity.name})
	}
}

// DescribePolicies reports whether any policy names a pod, and returns the revision of the policies' last change.
func (x *Index) DescribePolicies(podKey string) (isNamed bool, changedAt uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()

	p := x.pods[schema.Pods+podKey]
	if p == nil {
		return false, x.policyRev
	}

	if id := p.identity; id.namedAsOf != x.policyRev {
		id.isNamed, id.namedAsOf = false, x.policyRev
		for _, policy := range x.eachPolicy {
			id.isNamed = id.isNamed || x.namesIdentity(policy, id)
		}
	}

	return p.identity.isNamed, x.policyRev
}

// Servers returns the names of those that have workers, or may get some at any moment.
func (x *Index) Servers() (names []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for name := range x.servers {
		if x.nodes[name].Status.State == state.Up || x.hasWorkersToAwait(name) {
			names = append(names, name)
		}
	}
	return names
}

// IsOtherServerUp reports whether a server other than the index's own takes workers.
func (x *Index) IsOtherServerUp() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for name := range x.servers {
		if name != x.cfg.Server && x.nodes[name].Status.State == state.Up {
			return true
		}
	}
	return false
}

// HasWorkers reports whether any worker's lease names the server, unless that has been gone for so long that they count
// as lagging.
func (x *Index) HasWorkers(server string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.hasWorkersToAwait(server)
}

func (x *Index) hasWorkersToAwait(server string) bool {
	n := x.nodes[server]
	return x.workersOf[server] != nil && n != nil &&
		(n.Status.State == state.Up || n.Status.State == state.Starting || time.Since(n.since) < x.cfg.Patience)
}

// Lagging returns how many of this server's workers are too far behind to be waited for.
func (x *Index) Lagging() (n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, s := range x.subscriptions {
		if !s.behindSince.IsZero() && time.Since(s.behindSince) > x.cfg.Patience {
			n++
		}
	}
	return n
}
