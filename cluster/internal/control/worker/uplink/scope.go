package uplink

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// MaxFetched limits the namespaces that a worker has fetched. The rest of feed.MaxNamespaces is for those that its
	// Config names.
	MaxFetched  = feed.MaxNamespaces / 2
	maxFetching = 256
	// emptyFor is how long a namespace without services is not asked for again. Any pod can make names up, so those are
	// not kept.
	emptyFor = time.Second
)

// scope has the namespaces whose services the worker asks for because somebody has looked for one there. Those that it
// has got are in the journal's header.
type scope struct {
	running sync.WaitGroup

	mu       sync.Mutex
	fetching map[string]chan struct{} // closed when the data planes have it; nil after the uplink's end
}

func (s *scope) awaitFetches() {
	s.mu.Lock()
	s.fetching = nil
	s.mu.Unlock()
	s.running.Wait()
}

// Fetch is that of the worker's zone and Dialer. Without a server it waits for nothing: "example.com" comes here as the
// namespace "com".
func (u *Uplink) Fetch(namespace string) <-chan struct{} {
	return u.fetchUnless(u.hasServices, namespace)
}

// Keep is like Fetch, but also asks for a namespace that the worker has only for as long as one of its own pods is
// there.
func (u *Uplink) Keep(namespace string) <-chan struct{} { return u.fetchUnless(u.isKept, namespace) }

// isKept settles for the services once the header is full, or the namespaces would push each other out for ever.
func (u *Uplink) isKept(namespace string) bool {
	kept := u.cfg.Journal.Header().Namespaces
	return slices.Contains(kept, namespace) || len(kept) >= MaxFetched && u.hasServices(namespace)
}

func (u *Uplink) fetchUnless(has func(namespace string) bool, namespace string) <-chan struct{} {
	s, configured, c := &u.scope, u.cfg.Interest.Namespaces, u.current.Get()
	if c == nil || slices.Contains(configured, feed.AllNamespaces) || slices.Contains(configured, namespace) {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if fetched := s.fetching[namespace]; fetched != nil && !chans.IsClosed(fetched) {
		return fetched
	} else if fetched != nil || s.fetching == nil || len(s.fetching) >= maxFetching || has(namespace) {
		return nil
	}

	fetched := make(chan struct{})
	s.fetching[namespace] = fetched
	s.running.Go(func() {
		u.fetchNamespace(c, namespace)
		close(fetched)
		retry.Sleep(u.life, emptyFor)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.fetching, namespace)
	})

	return fetched
}

// fetchNamespace may fail. The name is then looked up in what the worker has, and asked for again next time.
func (u *Uplink) fetchNamespace(c *connection, namespace string) {
	ctx, cancel := context.WithTimeout(u.life, u.timings.Failover/5)
	defer cancel()

	rev, err := u.notePromise(workerapi.AddNamespace.Call(ctx, c.Call, namespace))
	if errors.Is(err, raftstore.ErrDenied) { // the next subscription lacks the oldest
		c.End(err)
	} else if rev > 0 {
		u.cfg.Journal.ChangeHeader(func(h *feed.JournalHeader) {
			h.Namespaces = append(slices.Clip(h.Namespaces[max(0, len(h.Namespaces)+1-MaxFetched):]), namespace)
		})
		_ = u.cfg.WaitLocally(ctx, rev)
	}
}

func (u *Uplink) hasServices(namespace string) bool {
	if u.cfg.Share.Revision() == 0 {
		return false
	}

	for _, err := range u.cfg.Share.Range(u.life, raftstore.Range{
		Prefix:   schema.Services + namespace + "/",
		Limit:    1,
		KeysOnly: true,
	}) {
		return err == nil
	}

	return false
}
