package dns

import (
	"context"
	"slices"
	"time"
)

const (
	fetchTimeout = 2 * time.Second // for all fetches of a query together
	maxFetching  = 1024            // queries that wait for a fetch, each on a goroutine; further ones get SERVFAIL
)

// mayFetch reports whether ZoneConfig.Fetch may be asked for a namespace on behalf of a client with the view v.
func (z *Zone) mayFetch(namespace string, v *View) bool {
	return z.fetch != nil && isLowerDNSLabel(namespace) && z.exposesNamespace(namespace) && v.showsNamespace(namespace)
}

type zoneNamespace struct {
	zone *Zone
	name string
}

// queryFetches tracks the namespaces that one query needs. CNAMEs and search lists can lead to several.
type queryFetches struct {
	lacking zoneNamespace   // the next to ask for; lookups only note it, because they hold the zone's lock
	asked   []zoneNamespace // not asked for again, so that a query for a service that does not exist ends
	pending <-chan struct{} // what the query must wait for
	client  client
}

// noteLacking records that a lookup missed a service in n. The first miss counts, since it decides the later lookups.
func (f *queryFetches) noteLacking(n zoneNamespace) {
	if f != nil && f.lacking.zone == nil && !slices.Contains(f.asked, n) {
		f.lacking = n
	}
}

// fetchLacking calls ZoneConfig.Fetch and sets f.pending to its result.
func (f *queryFetches) fetchLacking(c client) {
	n := f.lacking
	*f = queryFetches{asked: append(f.asked, n), pending: n.zone.fetch(n.name), client: c}
}

// deferUntilFetched answers l afresh once its fetches have ended.
func (l *pendingQuery) deferUntilFetched(f queryFetches) {
	s := l.s
	if s.fetching.Add(1) > maxFetching || !s.tryAddWork() {
		s.fetching.Add(-1)
		l.sendReply(nil)
		return
	}

	go func() {
		defer s.work.Done()
		defer s.fetching.Add(-1)

		ctx, cancel := context.WithTimeout(s.ctx, fetchTimeout)
		defer cancel()

		w := l.parseAgain()
		w.fetches = f

		var out []byte
		for w.fetches.pending != nil {
			select {
			case <-w.fetches.pending:
				out = w.replySlow(w.q, f.client)
			case <-ctx.Done():
				l.sendReply(nil)
				return
			}
		}

		l.sendOrDeferAgain(w, out)
	}()
}
