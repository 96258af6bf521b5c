package image

import (
	"context"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// turns lets one pull of a name at a time go to the registry. Each of the others then finds the image present, if the
// registry has accepted its credentials, or asks with its own. The zero value is ready for use.
type turns struct {
	mu     sync.Mutex
	byName map[imageName]*turn // while a pull has or awaits the turn
}

// turn is what the pulls of one name share.
type turn struct {
	taken chan struct{} // has a value while a pull has the turn
	pulls int           // under turns.mu

	// lookups are the registry's latest answers, by the element of record.Accepted that they have earned, or by "" if
	// everybody may use them. Only the pull that has the turn uses the map.
	lookups map[string]lookup

	mu       sync.Mutex
	progress Progress // of the pull that has the turn; zero before its download
}

// lookup is a registry's word on what a name stands for.
type lookup struct {
	digest   digest.Digest
	answered time.Time
}

func (ts *turns) join(name imageName) (t *turn, leave func()) {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	if ts.byName == nil {
		ts.byName = map[imageName]*turn{}
	}

	t = ts.byName[name]
	if t == nil {
		t = &turn{taken: make(chan struct{}, 1), lookups: map[string]lookup{}}
		ts.byName[name] = t
	}

	t.pulls++
	return t, func() {
		ts.mu.Lock()
		defer ts.mu.Unlock()

		t.pulls--
		if t.pulls == 0 {
			delete(ts.byName, name)
		}
	}
}

// take waits for the turn, and meanwhile passes the progress of the others to report, which may be nil.
func (t *turn) take(ctx context.Context, report func(Progress)) (release func(), err error) {
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()

	for {
		select {
		case t.taken <- struct{}{}:
			return func() { t.setProgress(Progress{}); <-t.taken }, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-tick.C:
		}

		t.mu.Lock()
		progress := t.progress
		t.mu.Unlock()

		if report != nil && progress != (Progress{}) {
			report(progress)
		}
	}
}

func (t *turn) setProgress(p Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progress = p
}

// confirms reports whether the registry has named that digest since a time, to somebody whose credentials the caller
// has too.
func (t *turn) confirms(id digest.Digest, since time.Time, credentials []Credential) bool {
	for accepted, l := range t.lookups {
		if l.digest == id && !l.answered.Before(since) && hasAll(credentials, accepted) {
			return true
		}
	}
	return false
}
