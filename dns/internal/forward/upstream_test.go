package forward

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// About 5 % of replies exceed the latency estimate, for any distribution and soon after the distribution changes.
func TestP95Estimate(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for name, took := range map[string]func() float64{
		"even":                func() float64 { return 10 + 10*r.Float64() },
		"exponential":         func() float64 { return 5 * r.ExpFloat64() },
		"from a cache or not": func() float64 { return 1 + r.Float64() + 80*math.Floor(r.Float64()+0.1) },
	} {
		u := &upstream{}
		for _, scale := range []float64{1, 20, 0.5} {
			late := 0
			for i := range 4000 {
				d := time.Duration(took() * scale * float64(time.Millisecond))
				if i >= 1000 && d > u.p95 {
					late++
				}
				u.observeRTT(d)
			}

			if late < 60 || late > 240 {
				t.Errorf("%s × %v: %d of 3000 were late", name, scale, late)
			}
		}
	}
}
