package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"sync"
	"time"
)

const (
	writePause   = 250 * time.Millisecond
	writeTimeout = 3 * time.Second
)

// kinds are the collections that the load writes. Secrets take part because their key is rotated.
var kinds = map[string]string{"configmaps": "ConfigMap", "secrets": "Secret"}

// load writes through random servers, and remembers what was acknowledged. Each write adds an entry of its own, so a
// later write cannot hide the loss of an earlier one.
type load struct {
	client *client
	writes sync.WaitGroup

	mu      sync.Mutex
	servers []netip.Addr // empty while the load pauses
	round   string       // the name of the objects that get the entries
	// acknowledged has the entries by their place: a collection, or a database. A database is missing while its
	// disk is lost.
	acknowledged map[string]receipts
	sent         int
	succeeded    int
}

// receipts has the circumstances of each entry, by the entry's name.
type receipts map[string]string

func newLoad(c *client) *load {
	l := &load{client: c, acknowledged: map[string]receipts{}}
	for collection := range kinds {
		l.acknowledged[collection] = receipts{}
	}
	for _, database := range databases {
		l.acknowledged[database] = receipts{}
	}

	return l
}

// run returns when ctx has ended, and all writes with it.
func (l *load) run(ctx context.Context) {
	defer l.writes.Wait()

	ticker := time.NewTicker(writePause)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			l.startWrites(ctx)
		}
	}
}

func (l *load) startWrites(ctx context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.servers) == 0 {
		return
	}

	for place := range l.acknowledged {
		server := l.servers[rand.IntN(len(l.servers))]
		l.writes.Go(func() { _ = l.write(ctx, place, server, writeTimeout) }) // a write may fail
	}
}

func (l *load) write(ctx context.Context, place string, server netip.Addr, timeout time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// A write that overlaps with forfeit adds its receipt to a map that is no longer read.
	l.mu.Lock()
	l.sent++
	entry, round, receipts := fmt.Sprint("n", l.sent), l.round, l.acknowledged[place]
	l.mu.Unlock()

	if kinds[place] != "" {
		patch := fmt.Sprintf(`{"data": {%q: "dGV4dA=="}}`, entry)
		_, err = l.client.callAPI(ctx, server, http.MethodPatch, corePath+place+"/"+round, patch)
	} else {
		_, err = l.client.callPod(ctx, server, http.MethodPut, place, "/"+entry)
	}
	if err != nil || receipts == nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.succeeded++
	receipts[entry] = fmt.Sprintf("through %s at %s", server, time.Now().UTC().Format("15:04:05.000"))
	return nil
}

// pause returns when no write is under way. sendTo ends the pause.
func (l *load) pause() {
	l.sendTo(nil)
	l.writes.Wait()
}

// sendTo chooses the servers of later writes.
func (l *load) sendTo(servers []netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.servers = servers
}

func (l *load) beginRound(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.round = name
}

// receiptsOf returns nil for a database whose disk is lost.
func (l *load) receiptsOf(place string) receipts {
	l.mu.Lock()
	defer l.mu.Unlock()

	return maps.Clone(l.acknowledged[place])
}

// forfeit gives up the files of a database, and writes no more of them until resume.
func (l *load) forfeit(database string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.acknowledged, database)
}

func (l *load) resume(database string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.acknowledged[database] = receipts{}
}

func (l *load) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	return fmt.Sprintf("%d of %d writes were acknowledged", l.succeeded, l.sent)
}
