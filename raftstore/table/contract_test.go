package table

import (
	"context"
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

// changing returns a table in a fake store for the conformance test to modify.
func changing() (*fake, *Table[int], watchtest.Producing[int]) {
	f := newFake()
	tab := NewOn[int](f, "/n/")
	return f, tab, watchtest.Producing[int]{
		N:      func(n int) int { return n },
		Set:    func(i, n int) { f.Put(context.Background(), "/n/"+watchtest.Key(i), fmt.Append(nil, n)) },
		Delete: func(i int) { f.Delete(context.Background(), "/n/"+watchtest.Key(i)) },
	}
}

func TestTableWatchContract(t *testing.T) {
	open := func(*testing.T) watchtest.Producing[int] {
		f, tab, p := changing()
		p.Watch = tab.Watch
		p.Reset = func() { f.reset(func() {}) }
		p.Close = func() { f.fail(clusterparts.ErrClosed) }
		return p
	}
	t.Run("real", func(t *testing.T) { watchtest.Producer(t, open) })
	t.Run("virtual", func(t *testing.T) { watchtest.ProducerVirtual(t, open) })
}

func TestCacheWatchContract(t *testing.T) {
	open := func(t *testing.T) watchtest.Producing[int] {
		_, tab, p := changing()
		c, err := OpenCache(t.Context(), tab)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		p.Watch = c.Watch
		p.Close = func() { c.Close() }
		return p
	}

	t.Run("real", func(t *testing.T) { watchtest.Producer(t, open) })
	t.Run("virtual", func(t *testing.T) { watchtest.ProducerVirtual(t, open) })
}
