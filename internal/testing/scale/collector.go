package scale

import (
	"os"
	"runtime/debug"
)

// RelaxCollector lets the heap grow fivefold between two collections, unless GOGC is set. It is for the TestMain of
// packages with simulations, which have small heaps and allocate quickly: by default the collector would run all the
// time. Tests that measure memory should not use it.
func RelaxCollector() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
}
