// Constrained measures the CPU time of the scheduler's calls for many small apps with constraints or volumes.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"runtime"
	"syscall"
	"time"
)

func main() {
	size := flag.Int("size", 500, "the number of apps, pods or nodes, as the scenario says")
	flag.Parse()

	prepare, isKnown := scenarios[flag.Arg(0)]
	if !isKnown || flag.NArg() != 1 || *size < 10 {
		fmt.Fprintln(os.Stderr, "usage: constrained [-size N] SCENARIO")
		os.Exit(2)
	}

	// The small sizes take a few milliseconds, so the figure is the mean of as many runs as take a second.
	runs, took := 0, time.Duration(0)
	for start := processCPUTime(); processCPUTime()-start < time.Second; runs++ {
		work := prepare(*size)
		runtime.GC() // or the work would pay for the garbage of the preparation in some runs

		before := processCPUTime()
		work()
		took += processCPUTime() - before
	}

	fmt.Print(took.Seconds() * 1000 / float64(runs))
}

func processCPUTime() time.Duration {
	var u syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func expect(what string, got, want int) {
	if got != want {
		log.Fatalf("%s: %d, want %d", what, got, want)
	}
}
