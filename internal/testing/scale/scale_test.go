package scale

import (
	"math"
	"os"
	"slices"
	"testing"
	"testing/fstest"
)

func TestParse(t *testing.T) {
	const def = commitFactor
	for s, want := range map[string]float64{
		"": def, "1": 1, "0.5": 0.5, "50": 50,
		"0": def, "-3": def, "many": def, "NaN": def, "Inf": def,
	} {
		if got := parseFactor(s); got != want {
			t.Errorf("parse(%q) = %v, want %v", s, got, want)
		}
	}
}

func TestTimes(t *testing.T) {
	for _, c := range []struct {
		n      int
		factor float64
		want   int
	}{
		{100, 1, 100},
		{100, 0.1, 10},
		{3, 0.1, 1},
		{0, 50, 1},
		{25, 50, 1250},
		{15, 0.1, 2},
		{math.MaxInt32, 50, math.MaxInt32},
	} {
		if got := multiply(c.n, c.factor); got != c.want {
			t.Errorf("times(%d, %v) = %d, want %d", c.n, c.factor, got, c.want)
		}
	}
}

func TestSeedsAreRepeatable(t *testing.T) {
	t.Setenv(SeedEnv, "42")
	if got, want := slices.Collect(Seeds(t, 1))[:1], []uint64{42}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPinnedSeedsComeFirst(t *testing.T) {
	t.Chdir(t.TempDir())
	pins := "# a comment\n" + t.Name() + " 77 # a fault\nTestPinned 78\n\n" + t.Name() + "/other 79\n"
	if err := os.CopyFS(".", fstest.MapFS{pinsFile: {Data: []byte(pins)}}); err != nil {
		t.Fatal(err)
	}

	for env, want := range map[string][]uint64{"": {77, defaultSeed}, "42": {42, 43}} {
		t.Run("seed="+env, func(t *testing.T) {
			t.Setenv(SeedEnv, env)
			if got := slices.Collect(Seeds(t, int(2/Factor())+1))[:2]; !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		})
	}

	if seeds, err := parsePins("TestX\n", "TestY"); err == nil {
		t.Errorf("a line without a seed gives %v", seeds)
	}
}

func TestRaceSample(t *testing.T) {
	t.Setenv(SeedEnv, "42")
	want := []int{0, 1, 2, 3, 4, 5, 6, 7}
	if raceDetector && Factor() < 1 {
		want = []int{2, 6}
	}

	var got []int
	isSampled := RaceSample(t, 4)
	for i := range 8 {
		if isSampled(i) {
			got = append(got, i)
		}
	}

	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
