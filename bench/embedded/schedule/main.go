// Schedule measures the CPU time of a store, glue.Schedule and the scheduler's loop together, while many pods are
// placed, lost or preempted. It runs in virtual time, so waiting costs nothing.
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var scenarios = map[string]scenario{
	"place":   {func(*farm) {}, (*farm).fill},
	"lose":    {(*farm).fill, (*farm).loseQuarter},
	"preempt": {(*farm).fill, (*farm).preemptQuarter},
}

// scenario starts with empty nodes. Only its work is measured.
type scenario struct{ prepare, work func(*farm) }

func main() {
	pods := flag.Int("pods", 2000, "how many pods fill the nodes; a multiple of 400")
	profile := flag.String("cpuprofile", "", "write a CPU profile of the whole run to this file")
	flag.Parse()

	s, isKnown := scenarios[flag.Arg(0)]
	if !isKnown || flag.NArg() != 2 || *pods <= 0 || *pods%(4*podsPerWrite) != 0 {
		fmt.Fprintln(os.Stderr, "usage: schedule [-pods N] [-cpuprofile FILE] place|lose|preempt FILE")
		os.Exit(2)
	}

	file := flag.Arg(1)
	os.Args = os.Args[:1] // the rest is not for the testing package
	every := func(string, string) (bool, error) { return true, nil }

	// A synctest bubble needs a test around it.
	testing.Main(every, []testing.InternalTest{{Name: "schedule", F: func(t *testing.T) {
		if *profile != "" {
			startProfile(t, *profile)
		}

		synctest.Test(t, func(t *testing.T) {
			took := s.measure(t, *pods)
			check(t, os.WriteFile(file, fmt.Append(nil, took.Seconds()*1000), 0o600))
		})
	}}}, nil, nil)
}

func (s scenario) measure(t *testing.T, pods int) time.Duration {
	f := newFarm(t, pods)
	s.prepare(f)
	runtime.GC() // or the work would pay for the garbage of the preparation in some runs

	before := processCPUTime(t)
	s.work(f)
	return processCPUTime(t) - before
}

func startProfile(t *testing.T, path string) {
	file, err := os.Create(path)
	check(t, err)
	check(t, pprof.StartCPUProfile(file))

	t.Cleanup(func() {
		pprof.StopCPUProfile()
		check(t, file.Close())
	})
}

func processCPUTime(t *testing.T) time.Duration {
	var u syscall.Rusage
	check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
