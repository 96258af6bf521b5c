package clusterparts_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

func TestMain(m *testing.M) { leak.Main(m) }

// thing is the value type of the watches in these tests.
type thing struct {
	name string
	n    int
}

func (t thing) Key() string { return "the " + t.name } // differs from the key in the watch

func makeThing(i, n int) thing { return thing{watchtest.Key(i), n} }
func nOf(t thing) int          { return t.n }

func inRealAndVirtualTime(t *testing.T, test func(t *testing.T, virtual bool)) {
	t.Run("real", func(t *testing.T) { test(t, false) })
	t.Run("virtual", func(t *testing.T) { test(t, true) })
}

func checkProducer[T any](t *testing.T, open func(*testing.T) watchtest.Producing[T]) {
	inRealAndVirtualTime(t, func(t *testing.T, virtual bool) {
		if virtual {
			watchtest.ProducerVirtual(t, open)
		} else {
			watchtest.Producer(t, open)
		}
	})
}

// The source used by the tests below satisfies the watch contract.
func TestSourceIsProducer(t *testing.T) {
	checkProducer(t, func(*testing.T) watchtest.Producing[thing] {
		s := watchtest.NewSource(new(watchtest.Store), makeThing)
		return watchtest.Producing[thing]{
			Watch:  s.Watch,
			N:      nOf,
			Set:    s.Set,
			Delete: s.Delete,
			Sync:   s.Sync,
			Reset:  s.Reset,
		}
	})
}

func TestOfIsProducer(t *testing.T) {
	checkProducer(t, func(*testing.T) watchtest.Producing[thing] {
		w := cp.Of(func(t thing) string { return t.name }, makeThing(0, 1), makeThing(1, 2), makeThing(2, 3))
		return watchtest.Producing[thing]{Watch: w, N: nOf, Fixed: 3}
	})
}

func TestMapIsProducer(t *testing.T) {
	checkProducer(t, func(*testing.T) watchtest.Producing[int] {
		s := watchtest.NewSource(new(watchtest.Store), makeThing)
		w := cp.Map(s.Watch, func(t thing) (int, bool) { return t.n, t.n > 0 })
		return watchtest.Producing[int]{
			Watch:  w,
			N:      func(n int) int { return n },
			Set:    s.Set,
			Delete: s.Delete,
			Sync:   s.Sync,
			Reset:  s.Reset,
		}
	})
}

func TestMergeIsProducer(t *testing.T) {
	checkProducer(t, func(*testing.T) watchtest.Producing[thing] {
		store := new(watchtest.Store)
		var ss []*watchtest.Source[thing]
		var ws []cp.Watch[thing]
		for range 3 {
			s := watchtest.NewSource(store, makeThing)
			ss, ws = append(ss, s), append(ws, s.Watch)
		}

		n := 0
		return watchtest.Producing[thing]{
			Watch: cp.Merge(ws...), N: nOf,
			Set:    func(i, n int) { ss[i%3].Set(i, n) },
			Delete: func(i int) { ss[i%3].Delete(i) },
			Sync: func() {
				for _, s := range ss {
					s.Sync()
				}
			},
			Reset: func() { n++; ss[n%3].Reset() },
		}
	})
}

// The n of a pair comes from a or b, whichever changed last.
func TestJoinIsProducer(t *testing.T) {
	checkProducer(t, func(*testing.T) watchtest.Producing[int] {
		store := new(watchtest.Store)
		as, bs := watchtest.NewSource(store, makeThing), watchtest.NewSource(store, makeThing)
		w := cp.Join(as.Watch, bs.Watch, func(a thing) string { return a.name }, func(a thing, b *thing) (int, bool) {
			if b != nil {
				return max(a.n, b.n), true
			}
			return a.n, true
		})

		there := map[int]bool{}
		n := 0
		return watchtest.Producing[int]{
			Watch: w, N: func(n int) int { return n },
			Set: func(i, n int) {
				if !there[i] || n%2 == 0 {
					there[i] = true
					as.Set(i, n)
				} else {
					bs.Set(i, n)
				}
			},
			Delete: func(i int) {
				there[i] = false
				as.Delete(i)
			},
			Sync: func() { as.Sync(); bs.Sync() },
			Reset: func() {
				n++
				if n%2 == 0 {
					as.Reset()
				} else {
					bs.Reset()
				}
			},
		}
	})
}

// fakePart is a part that stores the values it receives by their Key.
type fakePart struct {
	mu     sync.Mutex
	have   []map[string]int
	synced bool
	busy   bool
}

const bad = 999_999

// enter detects concurrent calls.
func (h *fakePart) enter() func() {
	h.mu.Lock()
	if h.busy {
		panic("two calls at once")
	}

	h.busy = true
	h.mu.Unlock()
	return func() {
		h.mu.Lock()
		h.busy = false
		h.mu.Unlock()
	}
}

func (h *fakePart) input(i int, w cp.Watch[thing]) cp.Input {
	return cp.In(w,
		func(v thing) error {
			defer h.enter()()
			h.mu.Lock()
			defer h.mu.Unlock()
			if v.n == bad {
				one := &cp.FieldError{Object: v.name, Reason: "is bad"}
				return errors.Join(one, fmt.Errorf("wrapped: %w", one))
			}
			h.have[i][v.Key()] = v.n
			return nil
		},
		func(key string) error {
			defer h.enter()()
			h.mu.Lock()
			defer h.mu.Unlock()
			delete(h.have[i], key)
			return nil
		})
}

func (h *fakePart) sync(uint64) error {
	defer h.enter()()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.synced = true
	return nil
}

func followConsumer(sources int) func(*testing.T) watchtest.Consuming {
	return func(*testing.T) watchtest.Consuming {
		h := &fakePart{}
		store := new(watchtest.Store)

		c := watchtest.Consuming{Bad: bad}
		var inputs []cp.Input
		for i := range sources {
			s := watchtest.NewSource(store, makeThing)
			c.Sources = append(c.Sources, s)
			h.have = append(h.have, map[string]int{})
			inputs = append(inputs, h.input(i, s.Watch))
		}

		c.Follow = func(ctx context.Context) error { return cp.Follow(ctx, h.sync, inputs...) }
		c.Has = func(s, i int) (int, bool) {
			h.mu.Lock()
			defer h.mu.Unlock()
			n, ok := h.have[s][makeThing(i, 0).Key()]
			return n, ok
		}

		c.Synced = func() bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return h.synced
		}

		return c
	}
}

func TestFollowIsConsumer(t *testing.T) {
	for n := 1; n <= 3; n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			inRealAndVirtualTime(t, func(t *testing.T, virtual bool) {
				if virtual {
					watchtest.ConsumerVirtual(t, followConsumer(n))
				} else {
					watchtest.Consumer(t, followConsumer(n))
				}
			})
		})
	}
}
