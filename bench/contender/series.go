package contender

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strings"
	"time"
)

// Series are the figures of one cluster that is put under one load after the other.
type Series struct {
	Puts     map[int]float64 `json:"puts"`      // per second, by the number of callers
	Gets     float64         `json:"gets"`      // per second, from 64 callers
	MemoryMB float64         `json:"memory_mb"` // of all three nodes at the end; 0 if the system does not tell
}

// RunSeries measures puts from 1, 64 and 512 callers, then gets, and then the memory. Its arguments are DURATION, for
// each load, and DIR.
//
// Unlike Puts, RunSeries makes no pauses, in which a store could do its background work unmeasured. Its values are
// random, because some stores compress them.
func RunSeries(start func(ctx context.Context, dir string) (Cluster, error)) Work {
	return withCluster(start, func(ctx context.Context, c Cluster, d time.Duration) (Figures, error) {
		s, err := measureSeries(ctx, c, d)
		return Figures{Series: s}, err
	})
}

// withCluster returns a workload that starts a cluster, measures it once and closes it. Its arguments are DURATION DIR.
func withCluster(
	start func(ctx context.Context, dir string) (Cluster, error),
	measure func(context.Context, Cluster, time.Duration) (Figures, error),
) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		d, dir, err := ParseDurationAndDir(args)
		if err != nil {
			return Figures{}, err
		}

		c, err := start(ctx, dir)
		if err != nil {
			return Figures{}, fmt.Errorf("starting: %w", err)
		}

		f, err := measure(ctx, c, d)
		return f, errors.Join(err, c.Close())
	}
}

// ParseDurationAndDir parses the arguments DURATION DIR of a workload.
func ParseDurationAndDir(args []string) (d time.Duration, dir string, err error) {
	if len(args) != 2 {
		return 0, "", errors.New("want DURATION DIR")
	}
	d, err = time.ParseDuration(args[0])
	return d, args[1], err
}

// makeInput returns n keys, and random bytes to take values from. The input is made beforehand, because the callers
// share their cores with the store.
func makeInput(n int) (names []string, noise []byte) {
	for i := range n {
		names = append(names, key(0, i))
	}

	noise = make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails
	return names, noise
}

func measureSeries(ctx context.Context, c Cluster, d time.Duration) (s Series, err error) {
	names, noise := makeInput(keys)
	put := func(int, int) error {
		at := rand.IntN(len(noise) - len(value))
		return c.Put(ctx, names[rand.IntN(keys)], noise[at:at+len(value)])
	}
	get := func(int, int) error {
		v, err := c.Get(ctx, names[rand.IntN(keys)])
		if err == nil && len(v) != len(value) {
			err = fmt.Errorf("a value of %d bytes", len(v))
		}
		return err
	}

	if err := fillKeys(ctx, c); err != nil {
		return s, fmt.Errorf("creating the keys: %w", err)
	}

	s.Puts = map[int]float64{}
	for _, callers := range []int{1, 64, 512} {
		s.Puts[callers], err = measureRate(ctx, d, make([]int, callers), put)
		if err != nil {
			return s, fmt.Errorf("putting from %d callers: %w", callers, err)
		}
	}

	s.Gets, err = measureRate(ctx, d, make([]int, 64), get)
	if err != nil {
		return s, fmt.Errorf("getting: %w", err)
	}

	s.MemoryMB = anonymousMemoryMB()
	return s, nil
}

// anonymousMemoryMB returns the resident memory after a collection, or 0 if the system does not tell. Mapped files do
// not count, because the peers share one large program.
func anonymousMemoryMB() float64 {
	debug.FreeOSMemory()
	debug.FreeOSMemory() // the second cycle frees finalized and pooled objects

	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}

	var kb float64
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	_, _ = fmt.Sscan(rest, &kb)
	return kb * 1024 / 1e6
}
