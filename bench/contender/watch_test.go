package contender

import (
	"context"
	"io"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// watchable is a store that notifies its watchers of puts, but drops event number lost.
type watchable struct {
	store
	mu   sync.Mutex
	saw  map[string][]func([]byte)
	lost int
}

func (s *watchable) Put(ctx context.Context, key string, value []byte) error {
	err := s.store.Put(ctx, key, value)
	s.mu.Lock()
	defer s.mu.Unlock()

	for prefix, all := range s.saw {
		for _, saw := range all {
			if strings.HasPrefix(key, prefix) {
				s.lost--
				if s.lost != 0 {
					saw(value)
				}
			}
		}
	}

	return err
}

func (s *watchable) Watch(_ context.Context, prefix string, saw func([]byte)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saw[prefix] = append(s.saw[prefix], saw)
	return nil
}

func TestWatches(t *testing.T) { synctest.Test(t, testWatches) }

func testWatches(t *testing.T) {
	defer func(r io.Reader, w io.Writer) { Input, Output = r, w }(Input, Output)
	for name, work := range map[string]func(func(context.Context, string) (Watched, error)) Work{
		"one":  func(s func(context.Context, string) (Watched, error)) Work { return WatchOne(500, s) },
		"many": func(s func(context.Context, string) (Watched, error)) Work { return WatchMany(500, s) },
		"rate": WatchRate,
	} {
		s := &watchable{store: store{kv: map[string][]byte{}}, saw: map[string][]func([]byte){}}
		start := func(context.Context, string) (Watched, error) { return s, nil }
		var told strings.Builder
		Input, Output = strings.NewReader("\n"), &told
		if _, err := work(start)(t.Context(), []string{"20", "40ms", "DIR"}); err != nil || !s.closed {
			t.Errorf("%s: %v", name, err)
		}

		figures := strings.Fields(told.String())
		for _, f := range figures {
			if n, err := strconv.ParseFloat(f, 64); err != nil || n <= 0 || name != "rate" && n > 1000 {
				t.Errorf("%s: figure %q", name, f)
			}
		}

		if len(figures) != 2 || len(s.kv) == 0 {
			t.Errorf("%s: %d figures", name, len(figures))
		}
	}

	// A lost event is an error.
	defer func(d time.Duration) { eventTimeout = d }(eventTimeout)
	eventTimeout = 50 * time.Millisecond

	s := &watchable{store: store{kv: map[string][]byte{}}, saw: map[string][]func([]byte){}, lost: 7}
	_, err := WatchOne(500, func(context.Context, string) (Watched, error) {
		return s, nil
	})(t.Context(), []string{"20", "40ms", "DIR"})

	if err == nil {
		t.Error("an event was lost, and nobody noticed")
	}
}
