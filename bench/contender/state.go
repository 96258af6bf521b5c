package contender

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// StateKeys is how many keys Fill puts, of 256 bytes each.
const StateKeys = 1_000_000

const stateNodes = 3

// stateKey returns the i-th key in sort order.
func stateKey(i int) string { return fmt.Sprintf("/registry/pods/%08d", i) }

// State holds the results for a store with a million keys. Memory is per node: a third of the process's.
type State struct {
	RestartMS   float64 `json:"restart_ms"`  // from the first call until a linearizable get
	ResidentMB  float64 `json:"resident_mb"` // of memory, after a collection
	HeapMB      float64 `json:"heap_mb"`     // live
	CollectMS   float64 `json:"collect_ms"`  // CPU time of one garbage collection, after random puts
	Pages       float64 `json:"pages"`       // keys per second in open-ended pages of 1,000
	Ranges      float64 `json:"ranges"`      // keys per second in bounded ranges of 100
	SnapshotP99 float64 `json:"snapshot"`    // put latency during a snapshot, relative to normal
	GapMS       float64 `json:"gap_ms"`      // the longest time between two puts while space is reclaimed
}

// Big is a cluster with many keys.
type Big interface {
	Cluster
	PutAll(ctx context.Context, keys []string, value []byte) error // in one transaction
	// Range reads keys and values linearizably and returns their number. An empty to means no upper bound.
	Range(ctx context.Context, from, to string, limit int) (int, error)
	// Snapshot writes the state of a node to disk. It calls begun as that begins.
	Snapshot(ctx context.Context, dir string, begun func()) error
	// Reclaim frees unused space, including old versions. A store that does so in the background only triggers it.
	Reclaim(ctx context.Context) error
}

// Fill puts a million keys into a new store; its argument is DIR.
func Fill(start func(ctx context.Context, dir string) (Big, error)) Work {
	return func(ctx context.Context, args []string) (_ Figures, err error) {
		c, err := start(ctx, args[0])
		if err != nil {
			return Figures{}, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		return Figures{}, putAll(ctx, c, 0, StateKeys, func(i int) int { return i })
	}
}

// putAll puts keys, 100 in a transaction, from many clients at once.
func putAll(ctx context.Context, c Big, from, to int, key func(i int) int) error {
	const clients, each = 16, 100
	errs := make([]error, clients)
	var next atomic.Int64
	next.Store(int64(from))

	var wg sync.WaitGroup
	for n := range clients {
		wg.Go(func() {
			for errs[n] == nil {
				i := int(next.Add(each)) - each
				if i >= to {
					return
				}

				keys := make([]string, 0, each)
				for j := i; j < min(i+each, to); j++ {
					keys = append(keys, stateKey(key(j)))
				}

				slices.Sort(keys)
				errs[n] = c.PutAll(ctx, slices.Compact(keys), value)
			}
		})
	}

	wg.Wait()
	return errors.Join(errs...)
}

// OfState measures a store that Fill has filled; its argument is DIR.
func OfState(start func(ctx context.Context, dir string) (Big, error)) Work {
	return func(ctx context.Context, args []string) (f Figures, err error) {
		if err := exec.CommandContext(ctx, "sync").Run(); err != nil {
			// Flush the other contender's writes before measuring.
			return f, err
		}

		began := time.Now()
		c, err := start(ctx, args[0])
		if err != nil {
			return f, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()

		if _, err := c.Get(ctx, stateKey(StateKeys/2)); err != nil {
			return f, err
		}

		f.State.RestartMS = toMillis(time.Since(began))
		if err := f.State.measureMemory(); err != nil {
			return f, err
		}

		f.State.Pages, err = measureRanges(ctx, c, 1000, false)
		if err != nil {
			return f, err
		}

		f.State.Ranges, err = measureRanges(ctx, c, 100, true)
		if err != nil {
			return f, err
		}

		if err := f.State.measureSnapshot(ctx, c, args[0]); err != nil {
			return f, err
		}

		if err := f.State.measureReclaim(ctx, c); err != nil {
			return f, err
		}

		// This comes last. Right after a start the heap is compact, and a collection is several times cheaper.
		return f, f.State.measureCollection()
	}
}

func (s *State) measureMemory() error {
	runtime.GC()
	debug.FreeOSMemory() // exclude memory that the runtime retains for reuse
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	s.HeapMB = float64(m.HeapAlloc) / stateNodes / 1e6

	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return err
	}

	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			kb, err := strconv.ParseFloat(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 64)
			s.ResidentMB = kb * 1024 / stateNodes / 1e6
			return err
		}
	}

	return errors.New("no VmRSS")
}

// measureCollection takes the CPU time of the whole process, since the runtime's metrics leave out sweeping. The median
// leaves out the collections beside which the store did other work.
func (s *State) measureCollection() error {
	var took []time.Duration
	for range 9 {
		before, err := processCPU()
		if err != nil {
			return err
		}

		runtime.GC()
		after, err := processCPU()
		if err != nil {
			return err
		}

		took = append(took, after-before)
	}

	slices.Sort(took)
	s.CollectMS = toMillis(took[len(took)/2]) / stateNodes
	return nil
}

func processCPU() (time.Duration, error) {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return 0, fmt.Errorf("reading the CPU time: %w", err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), nil
}

const stateClients, stateTurn = 64, 2 * time.Second

// measureRanges reads ranges of n keys from 64 clients, and returns keys a second.
func measureRanges(ctx context.Context, c Big, n int, bounded bool) (float64, error) {
	ops, err := measureRate(ctx, stateTurn, make([]int, stateClients), func(int, int) error {
		i := rand.IntN(StateKeys - n)
		to, limit := "", n
		if bounded {
			to, limit = stateKey(i+n), 0
		}

		got, err := c.Range(ctx, stateKey(i), to, limit)
		if err == nil && got != n {
			err = fmt.Errorf("%d keys instead of %d", got, n)
		}

		return err
	})

	return ops * float64(n), err
}

// writeUntilStopped puts keys from 64 clients until stop is closed, and returns how long each put took and the longest
// time in which none ended.
func writeUntilStopped(
	ctx context.Context, c Big, stop <-chan struct{},
) (took []time.Duration, gap time.Duration, err error) {
	var mu sync.Mutex
	errs := make([]error, stateClients)

	last := time.Now()
	var wg sync.WaitGroup
	for n := range stateClients {
		wg.Go(func() {
			for errs[n] == nil {
				select {
				case <-stop:
					return
				default:
				}

				began := time.Now()
				errs[n] = c.Put(ctx, stateKey(rand.IntN(StateKeys)), value)
				now := time.Now()
				mu.Lock()
				took = append(took, now.Sub(began))
				gap, last = max(gap, now.Sub(last)), now
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	return took, max(gap, time.Since(last)), errors.Join(errs...)
}

func (s *State) measureSnapshot(ctx context.Context, c Big, dir string) error {
	stop := make(chan struct{})
	time.AfterFunc(2*stateTurn, func() { close(stop) })

	without, _, err := writeUntilStopped(ctx, c, stop)
	if err != nil {
		return err
	}

	begun, done := make(chan struct{}), make(chan struct{})
	failed := error(nil)
	go func() {
		defer close(done)
		var once sync.Once
		failed = c.Snapshot(ctx, dir, func() { once.Do(func() { close(begun) }) })
	}()

	select {
	case <-begun:
	case <-done:
		return errors.Join(errors.New("there was no snapshot"), failed)
	}

	with, _, err := writeUntilStopped(ctx, c, done)
	<-done
	s.SnapshotP99 = p99(with) / p99(without)
	return errors.Join(err, failed)
}

func p99(d []time.Duration) float64 {
	slices.Sort(d)
	return d[len(d)*99/100].Seconds()
}

func (s *State) measureReclaim(ctx context.Context, c Big) error {
	// Give about a third of the keys an older version.
	if err := putAll(ctx, c, 0, StateKeys/3, func(int) int { return rand.IntN(StateKeys) }); err != nil {
		return err
	}

	stop := make(chan struct{})
	failed := make(chan error, 1)
	go func() {
		err := c.Reclaim(ctx)
		time.Sleep(stateTurn) //nolint:forbidigo // incremental reclaiming needs puts
		close(stop)
		failed <- err
	}()

	_, gap, err := writeUntilStopped(ctx, c, stop)
	s.GapMS = toMillis(gap)
	return errors.Join(err, <-failed)
}
