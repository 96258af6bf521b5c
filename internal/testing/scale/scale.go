// Package scale sizes tests: how many seeds, steps or objects a test tries. Only test code imports it.
//
// The environment variable CLUSTERPARTS_SCALE is the factor for the sizes that tests state: 0.1 by default, which is
// what each commit runs, 1 for the search for planted faults, 10 in the nightly run.
package scale

import (
	"math"
	"os"
	"strconv"
	"sync"
)

// Env names the environment variable: a positive number.
const Env = "CLUSTERPARTS_SCALE"

// N is n units in the present scale, at least 1 and, where the scale is below 1, at most n.
func N(n int) int {
	return multiply(n, Factor())
}

func multiply(n int, factor float64) int {
	f := math.Ceil(float64(n) * factor)
	if f > math.MaxInt32 {
		return math.MaxInt32
	}
	return max(int(f), 1)
}

// Factor is the present scale: [Env], or else 0.1.
func Factor() float64 { return factor() }

const commitFactor = 0.1

var factor = sync.OnceValue(func() float64 { return parseFactor(os.Getenv(Env)) })

func parseFactor(s string) float64 {
	if f, err := strconv.ParseFloat(s, 64); err == nil && f > 0 && !math.IsInf(f, 0) {
		return f
	}
	return commitFactor
}
