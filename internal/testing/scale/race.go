package scale

import "testing"

// The race detector makes a test five to ten times as costly, and finds no more if the same code runs a hundred times
// than if it runs ten times. So below scale 1 a test may repeat less under it, while the plain run of the same commit
// does everything.

// ForRace returns raced under the race detector below scale 1, and otherwise usual.
func ForRace[T any](usual, raced T) T {
	if raceDetector && Factor() < 1 {
		return raced
	}
	return usual
}

// RaceSample returns a function that reports whether to run the case with a given index. Under the race detector below
// scale 1 it selects every nth case, from an offset that depends on the first seed; otherwise it selects all.
func RaceSample(t testing.TB, n int) func(index int) bool {
	t.Helper()
	if ForRace(1, n) == 1 {
		return func(int) bool { return true }
	}
	seed := firstSeed(t)
	t.Logf("one case in %d; %s=%d repeats them", n, SeedEnv, seed)
	return func(index int) bool { return uint64(index%n) == seed%uint64(n) }
}
