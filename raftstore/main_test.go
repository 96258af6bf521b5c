package raftstore_test

import (
	"bytes"
	"context"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

// realTimeout bounds waits in real time. It is generous, because the machine may be busy.
const realTimeout = 3 * time.Minute

// fullScale reports whether tests run at their full size.
func fullScale() bool { return scale.Factor() >= 1 && !testing.Short() }

// fullOrQuick returns full at full scale, and otherwise quick, the smallest value with which a test still works.
// Virtual time is not free: an idle cluster spends CPU on every heartbeat.
func fullOrQuick[T any](full, quick T) T {
	if fullScale() {
		return full
	}
	return quick
}

// seeds yields n seeds at scale 1, and one with -short.
func seeds(t *testing.T, n int) iter.Seq[int] {
	t.Helper()
	all := scale.Seeds(t, n)
	return func(yield func(int) bool) {
		for seed := range all {
			if !yield(int(seed&math.MaxInt32)) || testing.Short() {
				return
			}
		}
	}
}

// firstSeed returns a seed for a test that counts up from it until it has met its scenario.
func firstSeed(t *testing.T) int {
	t.Helper()
	return slices.Collect(seeds(t, 1))[0]
}

// seedCount returns the number of seeds that seeds yields.
func seedCount(n int) int {
	if testing.Short() {
		return 1
	}
	return scale.N(n)
}

// waitInRealTime polls until cond holds.
func waitInRealTime(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(realTimeout); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out: %s", what)
		}
	}
}

func timeoutContext(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

func openStore(t testing.TB, cfg raftstore.Config) *raftstore.Store {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}

	s, err := raftstore.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})

	return s
}

// inVirtualTime runs f in virtual time.
func inVirtualTime(t *testing.T, f func(t *testing.T, ctx context.Context)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		f(t, ctx)
	})
}

func mustPut(
	t testing.TB, ctx context.Context, s *raftstore.Store, key, value string, opts ...raftstore.WriteOption,
) raftstore.Revision {
	t.Helper()
	rev, err := s.Put(ctx, key, []byte(value), opts...)
	if err != nil {
		t.Fatalf("putting %s: %v", key, err)
	}
	return rev
}

func wantValue(t testing.TB, ctx context.Context, s *raftstore.Store, key, value string, opts ...raftstore.ReadOption) {
	t.Helper()
	kv, err := s.Get(ctx, key, opts...)
	if err != nil || string(kv.Value) != value {
		t.Fatalf("%s is %q, %v; want %q", key, kv.Value, err, value)
	}
}

// fieldErrorPaths returns the paths of all FieldErrors in err.
func fieldErrorPaths(err error) (out []string) {
	var walk func(error)
	walk = func(err error) {
		switch e := err.(type) { //nolint:errorlint // it walks the tree itself
		case *clusterparts.FieldError:
			out = append(out, e.Path)
		case interface{ Unwrap() error }:
			walk(e.Unwrap())
		case interface{ Unwrap() []error }:
			for _, err := range e.Unwrap() {
				walk(err)
			}
		}
	}

	walk(err)
	return out
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func withSingleNode(t *testing.T, f func(t *testing.T, ctx context.Context, s *raftstore.Store)) {
	t.Helper()
	inVirtualTime(t, func(t *testing.T, ctx context.Context) { f(t, ctx, raftstoretest.New(t, 1).Any()) })
}

func rangeKeys(
	t *testing.T, ctx context.Context, s *raftstore.Store, r raftstore.Range, opts ...raftstore.ReadOption,
) string {
	t.Helper()
	var out []string
	for kv, err := range s.Range(ctx, r, opts...) {
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, kv.Key)
	}
	return strings.Join(out, " ")
}
