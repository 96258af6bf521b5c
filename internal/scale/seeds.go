package scale

import (
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// SeedEnv names the environment variable that repeats the seeds of a failed run.
const SeedEnv = "CLUSTERPARTS_SEED"

// Seeds is n units of seeds in the present scale. They differ from run to run, so that many runs try much more than one; the
// test's log names the first one, and [SeedEnv] set to it repeats them.
func Seeds(t testing.TB, n int) iter.Seq[uint64] {
	t.Helper()
	first := drawFirstSeed(t)
	count := uint64(N(n))
	t.Logf("%d seeds; %s=%d repeats them", count, SeedEnv, first)
	return func(yield func(uint64) bool) {
		for i := range count {
			if !yield(first + i) {
				return
			}
		}
	}
}

func drawFirstSeed(t testing.TB) uint64 {
	t.Helper()
	first := uint64(rand.Uint32())
	if s := os.Getenv(SeedEnv); s != "" {
		var err error
		if first, err = strconv.ParseUint(s, 10, 64); err != nil {
			t.Fatalf("%s: %v", SeedEnv, err)
		}
	}
	return first
}
