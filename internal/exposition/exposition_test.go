package exposition

import (
	"math"
	"testing"
)

func TestText(t *testing.T) {
	var text Text
	text.Begin("absent", Gauge, "Leaves no trace.")
	text.Declare("empty", Counter, "Has no samples.")

	text.Declare("odd", Gauge, "Odd values.")
	text.Add(NewLabels("a", "\"\\\n\xff").With("b", "é"), 1e9)
	text.Add("", math.Inf(1))

	text.Begin("wait", Histogram, "Waits.")
	text.AddHistogram("", []float64{0.5}, []uint64{1, 2}, 4.25)

	const want = `# HELP empty Has no samples.
# TYPE empty counter
# HELP odd Odd values.
# TYPE odd gauge
odd{a="\"\\\n` + "\uFFFD" + `",b="é"} 1000000000
odd +Inf
# HELP wait Waits.
# TYPE wait histogram
wait_bucket{le="0.5"} 1
wait_bucket{le="+Inf"} 3
wait_sum 4.25
wait_count 3
`
	if got := string(text.Bytes); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
