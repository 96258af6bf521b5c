package uplink

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
)

// MaxAsked limits the namespaces that a worker has fetched. The rest of feed.MaxNamespaces is for those that its Config names.
const MaxAsked = feed.MaxNamespaces / 2

// scope has the namespaces whose services the worker holds because somebody has looked for one there.
type scope struct {
	fetching sync.WaitGroup

	mu       sync.Mutex
	asked    map[string]chan struct{} // closed when the data planes have it, and nil from then on
	prunedAt time.Time
}

func (s *scope) listAsked() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.asked))
}

func (s *scope) awaitFetches() {
	s.listAsked() // waits for a call of Fetch that has found the uplink alive
	s.fetching.Wait()
}

// Fetch is that of the worker's zone and Dialer. Without a server it waits for nothing: "example.com" comes here as the namespace "com".
func (u *Uplink) Fetch(namespace string) <-chan struct{} {
	s, configured := &u.scope, u.cfg.Interest.Namespaces
	if u.current.Get() == nil || slices.Contains(configured, feed.AllNamespaces) || slices.Contains(configured, namespace) {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if fetched, isAsked := s.asked[namespace]; isAsked || u.life.Err() != nil || u.hasServices(namespace) || !u.makeRoomInScope() {
		return fetched
	}
	fetched := make(chan struct{})
	s.asked[namespace] = fetched
	s.fetching.Go(func() {
		u.fetchNamespace(namespace)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.asked[namespace] = nil
		close(fetched)
	})
	return fetched
}

// fetchNamespace leaves a server that fails at it. The next one gets the namespace with the subscription.
func (u *Uplink) fetchNamespace(namespace string) {
	ctx, cancel := context.WithTimeout(u.life, u.timings.Lease)
	defer cancel()
	asked := u.scope.listAsked()
	u.cfg.Journal.ChangeHeader(func(h *feed.JournalHeader) { h.Namespaces = asked })
	if rev, err := u.notePromise(callWithin(ctx, u, 0, workerapi.AddNamespace, namespace)); err == nil {
		_ = u.cfg.WaitLocally(ctx, rev) // then the name is looked up in what there is
	} else if c := u.current.Get(); c != nil {
		c.End(err)
	}
}

func (u *Uplink) hasServices(namespace string) bool {
	if u.cfg.Share.Revision() == 0 {
		return false
	}
	for _, err := range u.cfg.Share.Range(u.life, raftstore.Range{Prefix: schema.Services + namespace + "/", Limit: 1, KeysOnly: true}) {
		return err == nil
	}
	return false
}

// makeRoomInScope forgets the namespaces without services, at most once a Failover, since any pod can make names up. It needs the scope's mu.
func (u *Uplink) makeRoomInScope() bool {
	s := &u.scope
	if len(s.asked) >= MaxAsked && time.Since(s.prunedAt) > u.timings.Failover {
		s.prunedAt = time.Now()
		maps.DeleteFunc(s.asked, func(namespace string, fetched chan struct{}) bool { return fetched == nil && !u.hasServices(namespace) })
	}
	return len(s.asked) < MaxAsked
}
