package contender

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// store is a Cluster in memory, in which every failEvery-th call fails.
type store struct {
	mu        sync.Mutex
	kv        map[string][]byte
	calls     int
	failEvery int
	closed    bool
}

// callLatency makes virtual time advance while clients call in a loop.
const callLatency = time.Millisecond

var errStore = errors.New("store")

func (s *store) call() error {
	s.calls++
	if s.failEvery > 0 && s.calls%s.failEvery == 0 {
		return errStore
	}
	return nil
}

func (s *store) Put(_ context.Context, key string, value []byte) error {
	time.Sleep(callLatency)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kv[key] = value
	return s.call()
}

func (s *store) Get(_ context.Context, key string) ([]byte, error) {
	time.Sleep(callLatency)
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.kv[key]
	if !ok {
		return nil, errors.New("no such key")
	}
	return v, s.call()
}

func (s *store) Close() error { s.closed = true; return nil }

func TestTurns(t *testing.T) { synctest.Test(t, testTurns) }

func testTurns(t *testing.T) {
	defer func(r io.Reader, w io.Writer) { Input, Output = r, w }(Input, Output)
	for name, load := range map[string]func(func(context.Context, string) (Cluster, error)) Work{
		"puts": Puts,
		"gets": Gets,
	} {
		s := &store{kv: map[string][]byte{}}
		start := func(_ context.Context, dir string) (Cluster, error) {
			if dir != "DIR" {
				t.Errorf("%s: directory %q", name, dir)
			}
			return s, nil
		}

		var told strings.Builder
		Input, Output = strings.NewReader("\n\n\n"), &told
		if _, err := load(start)(t.Context(), []string{"4", "10ms", "DIR"}); err != nil || !s.closed {
			t.Errorf("%s: %v", name, err)
		}

		figures := strings.Fields(told.String())
		for _, f := range figures {
			if n, err := strconv.ParseFloat(f, 64); err != nil || n <= 0 {
				t.Errorf("%s: %q is no figure", name, f)
			}
		}

		if len(figures) != 4 {
			t.Errorf("%s: %d figures after the first turn and 3 more", name, len(figures))
		}
		if name == "gets" && len(s.kv) != keys {
			t.Errorf("filled with %d keys", len(s.kv))
		}

		for _, args := range [][]string{nil, {"4", "10ms"}, {"x", "10ms", "DIR"}, {"4", "x", "DIR"}} {
			if _, err := load(start)(t.Context(), args); err == nil {
				t.Errorf("%s: arguments %q are taken", name, args)
			}
		}
	}
}

func TestFailuresCount(t *testing.T) { synctest.Test(t, testFailuresCount) }

func testFailuresCount(t *testing.T) {
	s := &store{kv: map[string][]byte{}, failEvery: 1000}
	_, err := Puts(func(context.Context, string) (Cluster, error) {
		return s, nil
	})(t.Context(), []string{"4", "1s", ""})
	if !errors.Is(err, errStore) || !s.closed {
		t.Errorf("a failure is not told: %v", err)
	}
}

func TestEmbed(t *testing.T) {
	stopped := make(chan struct{})
	f, err := Embed(func(string) (func() error, error) {
		go func() { <-stopped }()
		return func() error { return nil }, nil
	})
	close(stopped)
	if err != nil || f.Goroutines != 1 || f.Left != 1 {
		t.Errorf("%+v, %v", f, err)
	}
}
