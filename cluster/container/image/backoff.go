package image

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"
)

// The backoff is that of Kubernetes' kubelet.
const (
	firstBackoff   = 10 * time.Second
	longestBackoff = 5 * time.Minute
)

// refusal is the last of some failures in a row. The zero value is none.
type refusal struct {
	err     error
	until   time.Time
	backoff time.Duration
}

// repeat returns the failure while its backoff lasts, and nil afterwards.
func (r refusal) repeat() error {
	if time.Now().Before(r.until) {
		return &BackoffError{Until: r.until, Repeated: true, Err: r.err}
	}
	return nil
}

func (r refusal) followedBy(err error) refusal {
	backoff := min(max(2*r.backoff, firstBackoff), longestBackoff)
	return refusal{err: err, until: time.Now().Add(backoff), backoff: backoff}
}

// isForgotten reports whether so much time has passed that the next failure counts as a first one.
func (r refusal) isForgotten() bool { return time.Since(r.until) > longestBackoff }

// failures remembers the pulls that have failed. The zero value is ready for use.
type failures struct {
	mu     sync.Mutex
	byPull map[pullKey]refusal
}

// pullKey is equal for pulls that a registry cannot tell apart.
type pullKey struct {
	name   imageName
	logins [sha256.Size]byte
}

// key also covers the credentials for other hosts, since the registry may redirect to one of those.
func (p *pull) key() pullKey {
	var logins []string
	for _, c := range p.Credentials {
		logins = append(logins, c.Registry+" "+c.fingerprint())
	}
	slices.Sort(logins)

	if file, err := os.Stat(p.cfg.DockerConfig); err == nil {
		logins = append(logins, fmt.Sprint(file.ModTime().UnixNano(), file.Size()))
	}

	return pullKey{p.name, sha256.Sum256(fmt.Appendf(nil, "%q", logins))}
}

func (f *failures) check(key pullKey) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.byPull[key].repeat()
}

func (f *failures) forget(key pullKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.byPull, key)
}

// remember returns the failure as a *BackoffError. If a registry has named the time, that time holds.
func (f *failures) remember(key pullKey, err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.byPull == nil {
		f.byPull = map[pullKey]refusal{}
	}
	maps.DeleteFunc(f.byPull, func(_ pullKey, r refusal) bool { return r.isForgotten() })

	r := f.byPull[key].followedBy(err)
	pause, isPaused := errors.AsType[*BackoffError](err)
	if isPaused && pause.Until.After(r.until) {
		r.until = pause.Until
	}

	f.byPull[key] = r
	return &BackoffError{Until: r.until, Repeated: isPaused && pause.Repeated, Err: err}
}
