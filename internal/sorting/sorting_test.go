package sorting

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// Equal elements end up in the same order too, so that a caller can change between the two packages.
func TestSameOrderAsSlices(t *testing.T) {
	type pair struct{ key, place int }
	byKey := func(a, b pair) int { return a.key - b.key }
	r := rand.New(rand.NewPCG(1, 2))
	for n := range 200 {
		var input []pair
		for i := range n {
			input = append(input, pair{r.IntN(10), i})
		}

		if got, want := Collect(slices.Values(input), byKey), slices.SortedFunc(slices.Values(input),
			byKey); !slices.Equal(got, want) {
			t.Fatalf("Collect gives %v, want %v", got, want)
		}

		want := slices.SortedStableFunc(slices.Values(input), byKey)
		Stable(input, byKey)
		if !slices.Equal(input, want) {
			t.Fatalf("Stable gives %v, want %v", input, want)
		}
	}
}
