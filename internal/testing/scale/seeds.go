package scale

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"strconv"
	"strings"
	"testing"
)

// SeedEnv names the environment variable that sets the first seed. The nightly run draws a fresh one.
const SeedEnv = "CLUSTERPARTS_SEED"

const (
	defaultSeed = 1
	pinsFile    = "testdata/seeds"
)

// Seeds is n units of consecutive seeds in the present scale, the same in every run unless [SeedEnv] is set.
//
// Without [SeedEnv], the test's pinned seeds come before those. A seed that has found a fault is pinned by a line
// "TestName SEED # what it found" in the package's testdata/seeds, which also holds for that test's subtests.
func Seeds(t testing.TB, n int) iter.Seq[uint64] {
	t.Helper()
	var pinned []uint64
	if os.Getenv(SeedEnv) == "" {
		text, err := os.ReadFile(pinsFile)
		if err == nil {
			pinned, err = parsePins(string(text), t.Name())
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("%s: %v", pinsFile, err)
		}
	}

	first, count := firstSeed(t), uint64(N(n))
	var suspect uint64 // the last seed that was drawn before a failure
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%d seeds from %s=%d at %s=%v; the last one drawn before the failure was %d",
				count, SeedEnv, first, Env, Factor(), suspect)
		}
	})

	return func(yield func(uint64) bool) {
		draw := func(seed uint64) bool {
			if !t.Failed() {
				suspect = seed
			}
			return yield(seed)
		}

		for _, seed := range pinned {
			if !draw(seed) {
				return
			}
		}

		for i := range count {
			if !draw(first + i) {
				return
			}
		}
	}
}

func firstSeed(t testing.TB) uint64 {
	t.Helper()
	s := os.Getenv(SeedEnv)
	if s == "" {
		return defaultSeed
	}

	first, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", SeedEnv, err)
	}

	return first
}

// parsePins returns the seeds that text pins for a test.
func parsePins(text, test string) (seeds []uint64, err error) {
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "# ")
		if strings.TrimSpace(line) == "" {
			continue
		}

		name, number, _ := strings.Cut(line, " ")
		seed, err := strconv.ParseUint(strings.TrimSpace(number), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("line %d is no test with a seed: %w", i+1, err)
		}
		if strings.HasPrefix(test+"/", name+"/") {
			seeds = append(seeds, seed)
		}
	}

	return seeds, nil
}
