package threads

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

// ledger holds what the store has told its callers, and so what it must contain. It is safe for concurrent use.
type ledger struct {
	t *testing.T

	mu       sync.Mutex
	keys     int
	newest   raftstore.Revision // that was acknowledged
	isStored map[string]bool    // by key, unless the outcome of its put is unknown
	counters map[string]*counter
}

// counter counts the increments of a key.
type counter struct {
	results map[int64]bool // of those that were acknowledged
	unknown int64
}

func newLedger(t *testing.T) *ledger {
	return &ledger{t: t, isStored: map[string]bool{}, counters: map[string]*counter{}}
}

func (l *ledger) newKey() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys++
	return fmt.Sprint("key/", l.keys)
}

func (l *ledger) newestRevision() raftstore.Revision {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.newest
}

func (l *ledger) recordPut(key string, rev raftstore.Revision, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.newest = max(l.newest, rev)
	if !errors.Is(err, raftstore.ErrUnknownOutcome) {
		l.isStored[key] = err == nil
	}
}

func (l *ledger) recordIncrement(key string, result int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.counters[key] == nil {
		l.counters[key] = &counter{results: map[int64]bool{}}
	}

	switch c := l.counters[key]; {
	case err == nil && c.results[result]:
		l.t.Errorf("two increments of %s have returned %d", key, result)
	case err == nil:
		c.results[result] = true
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		c.unknown++
	}
}

// audit compares the keys of a replica with the ledger.
func (l *ledger) audit(replica string, keys map[string]raftstore.KV) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for key, want := range l.isStored {
		if kv, has := keys[key]; has != want || has && kv.Version != 1 {
			l.t.Errorf("%s has written %s %d times; its put was acknowledged: %v", replica, key, kv.Version, want)
		}
	}

	for key, c := range l.counters {
		got, _ := keys[key].Int() // 0 for a missing key
		if least := int64(len(c.results)); got < least || got > least+c.unknown {
			l.t.Errorf("%s has %s = %d after %d increments and %d in doubt", replica, key, got, least, c.unknown)
		}
	}
}
