package cluster_test

import (
	"runtime/debug"
	"testing"
)

// The simulations have small heaps and allocate quickly, so by default the collector would run all the time.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	m.Run()
}
