package contender

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Watched is a Cluster that can be watched.
type Watched interface {
	Cluster
	// Watch calls saw with the value of each put under a prefix, in order, until ctx ends. No put made after Watch
	// returns is missed.
	Watch(ctx context.Context, prefix string, saw func(value []byte)) error
}

// WatchOne has CLIENTS watch one key that is put perSecond times a second, and measures the p99 event latency from
// before the put, in milliseconds. Its other arguments are DURATION DIR. A lost event is an error.
func WatchOne(perSecond int, start func(ctx context.Context, dir string) (Watched, error)) Work {
	return watchWorkload(start, func(int) string { return "watched" }, func(int, int) string { return "watched" },
		func(w *watchers, d time.Duration) (float64, error) { return w.measureLatency(perSecond, d) })
}

// WatchMany is like WatchOne, but each client watches its own prefix, and the puts rotate over the prefixes.
func WatchMany(perSecond int, start func(ctx context.Context, dir string) (Watched, error)) Work {
	return watchWorkload(start, func(i int) string { return fmt.Sprintf("watched/%06d/", i) },
		func(n, clients int) string { return fmt.Sprintf("watched/%06d/%d", n*1049%clients, n%3) },
		func(w *watchers, d time.Duration) (float64, error) { return w.measureLatency(perSecond, d) })
}

// WatchRate has CLIENTS watch one key that another client writes as fast as it can, and measures events per second
// during the writes. All events must arrive eventually.
func WatchRate(start func(ctx context.Context, dir string) (Watched, error)) Work {
	return watchWorkload(start, func(int) string { return "watched" }, func(int, int) string { return "watched" },
		(*watchers).measureThroughput)
}

// eventTimeout is how long events may be late.
var eventTimeout = 60 * time.Second

type watchers struct {
	ctx   context.Context
	c     Watched
	key   func(n, clients int) string // of the n-th put
	fan   int                         // watchers that see a put
	all   []watcher
	n     int          // puts so far
	seen  atomic.Int64 // events of this turn
	began time.Time
}

type watcher struct {
	late []time.Duration // event latencies of this turn
	_    [104]byte       // a cache line of its own
}

func watchWorkload(
	start func(ctx context.Context, dir string) (Watched, error),
	prefix func(i int) string,
	key func(n, clients int) string,
	turn func(*watchers, time.Duration) (float64, error),
) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		ctx, stop := context.WithCancel(ctx)
		defer stop()

		w := &watchers{ctx: ctx, key: key, began: time.Now()}
		return inTurns(args, func(dir string) (_ func() error, err error) {
			w.c, err = start(ctx, dir)
			if err != nil {
				return nil, err
			}
			return func() error { stop(); return w.c.Close() }, nil
		}, func(clients int, d time.Duration) (float64, error) {
			if w.all == nil {
				if err := w.begin(clients, prefix); err != nil {
					return 0, err
				}
			}
			return turn(w, d)
		})
	}
}

func (w *watchers) begin(clients int, prefix func(int) string) error {
	w.all = make([]watcher, clients)
	w.fan = 1
	if prefix(0) == prefix(clients-1) {
		w.fan = clients
	}

	const starters = 64
	errs := make([]error, starters)
	var wg sync.WaitGroup
	for s := range starters {
		wg.Go(func() {
			for i := s; i < clients && errs[s] == nil; i += starters {
				me := &w.all[i]
				errs[s] = w.c.Watch(w.ctx, prefix(i), func(v []byte) {
					sent := time.Duration(binary.LittleEndian.Uint64(v))
					me.late = append(me.late, time.Since(w.began)-sent)
					w.seen.Add(1)
				})
			}
		})
	}

	wg.Wait()
	return errors.Join(errs...)
}

// put writes the n-th key, with a timestamp as its value.
func (w *watchers) put(n int) error {
	v := slices.Clone(value)
	binary.LittleEndian.PutUint64(v, uint64(time.Since(w.began)))
	return w.c.Put(w.ctx, w.key(n, len(w.all)), v)
}

// clear begins a turn.
func (w *watchers) clear() {
	for i := range w.all {
		w.all[i].late = w.all[i].late[:0]
	}
	w.seen.Store(0)
}

// wait waits until the events of all puts have arrived.
func (w *watchers) wait(puts int) error {
	want := int64(puts * w.fan)
	for until := time.Now().Add(eventTimeout); w.seen.Load() != want; time.Sleep(time.Millisecond) {
		if time.Now().After(until) || w.seen.Load() > want || w.ctx.Err() != nil {
			return fmt.Errorf("%d events came of %d", w.seen.Load(), want)
		}
	}
	return nil
}

func (w *watchers) measureLatency(perSecond int, d time.Duration) (float64, error) {
	w.clear()
	puts := int(d.Seconds() * float64(perSecond))
	errs := make([]error, puts)

	var wg sync.WaitGroup
	from := time.Now()
	for i := range puts {
		time.Sleep(time.Until(from.Add(time.Duration(i) * time.Second / time.Duration(perSecond))))
		n := w.n + i
		wg.Go(func() { errs[i] = w.put(n) })
	}

	wg.Wait()
	w.n += puts
	if err := errors.Join(errs...); err != nil {
		return 0, err
	}
	if err := w.wait(puts); err != nil {
		return 0, err
	}

	var late []time.Duration
	for i := range w.all {
		late = append(late, w.all[i].late...)
	}

	slices.Sort(late)
	return late[len(late)*99/100].Seconds() * 1000, nil
}

func (w *watchers) measureThroughput(d time.Duration) (float64, error) {
	w.clear()
	from, puts := time.Now(), 0
	for ; time.Since(from) < d; puts++ {
		if err := w.put(w.n + puts); err != nil {
			return 0, err
		}
	}

	rate := float64(w.seen.Load()) / time.Since(from).Seconds()
	w.n += puts
	return rate, w.wait(puts)
}
