package watch_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/internal/watch"
)

func TestMain(m *testing.M) { leak.Main(m) }

func TestProducer(t *testing.T) {
	open := func(*testing.T) watchtest.Producing[int] {
		var s watch.Set[int]
		var rev uint64
		return watchtest.Producing[int]{
			Watch: s.Watch, N: func(n int) int { return n },
			Set:    func(i, n int) { rev++; s.Put(watchtest.Key(i), n, rev) },
			Delete: func(i int) { rev++; s.Delete(watchtest.Key(i), rev) },
			Sync:   func() { s.Sync(rev) },
			Close:  func() { s.Close(nil) },
		}
	}

	t.Run("real", func(t *testing.T) { watchtest.Producer(t, open) })
	t.Run("virtual", func(t *testing.T) { watchtest.ProducerVirtual(t, open) })
}
