package contender

import (
	"context"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
)

// observedStore is a store that reports its puts.
type observedStore struct {
	store
	keys chan string
}

func (s *observedStore) Put(ctx context.Context, key string, value []byte) error {
	s.keys <- key
	return s.store.Put(ctx, key, value)
}

func (s *observedStore) See(context.Context) (<-chan string, error) { return s.keys, nil }

func TestSeen(t *testing.T) { synctest.Test(t, testSeen) }

func testSeen(t *testing.T) {
	defer func(r io.Reader, w io.Writer) { Input, Output = r, w }(Input, Output)
	s := &observedStore{store{kv: map[string][]byte{}}, make(chan string, 1)}
	start := func(context.Context, string) (Seer, error) { return s, nil }
	var told strings.Builder
	Input, Output = strings.NewReader("\n"), &told
	if _, err := Seen(0.5, start)(t.Context(), []string{"1", "30ms", "DIR"}); err != nil || !s.closed {
		t.Error(err)
	}

	figures := strings.Fields(told.String())
	for _, f := range figures {
		if ms, err := strconv.ParseFloat(f, 64); err != nil || ms < 0 || ms > 1000 {
			t.Errorf("%q is no time", f)
		}
	}

	if len(figures) != 2 || len(s.kv) < 2 {
		t.Errorf("%d figures of %d puts", len(figures), len(s.kv))
	}

	if _, err := Seen(0.5, start)(t.Context(), []string{"2", "30ms", "DIR"}); err == nil {
		t.Error("two clients are taken")
	}
}
