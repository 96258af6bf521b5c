package scenarios

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Seeds run in processes of their own, one P each: Raft draws its timeouts from the one random source of a process,
// and with one P the same seed gives the same history most times.

const (
	workEnv   = "CLUSTERPARTS_SCENARIO_WORK" // makes this process a worker; holds a work value
	maxReruns = 20
)

// work is a worker's assignment: every Step-th seed in [First, End), or First repeated until it fails or has run Again
// times.
type work struct{ First, Step, End, Again int64 }

// verdict is a worker's one-line result for a seed.
type verdict struct {
	Seed   int64
	Begun  bool // started, no result yet
	Faults []string
	Extra  map[string]int
	Counts bool
	Done   int
	Lost   int
	Wrong  []string
	Path   string
}

const verdictPrefix = "\x01verdict "

func printVerdict(v verdict) {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	fmt.Printf("\n%s%s\n", verdictPrefix, b)
}

// runAndCheck runs a seed and checks it.
func runAndCheck(t *testing.T, seed int64, plan []fault) verdict {
	h := runScenario(t, seed, plan)
	v := verdict{Seed: seed, Faults: h.Faults, Extra: h.Extra, Counts: h.isConclusive(), Done: h.Done, Lost: h.Lost}
	wrong, info := h.check(checkTimeout)
	v.Wrong = wrong
	if len(wrong) > 0 {
		v.Path = h.saveFailure(info)
	}
	t.Log(h)
	return v
}

func (w work) runSeeds(t *testing.T) {
	for seed := w.First; seed < w.End; seed += w.Step {
		printVerdict(verdict{Seed: seed, Begun: true})
		printVerdict(runAndCheck(t, seed, faultPlan(seed)))
	}

	for range w.Again {
		printVerdict(verdict{Seed: w.First, Begun: true})
		v := runAndCheck(t, w.First, faultPlan(w.First))
		printVerdict(v)
		if len(v.Wrong) > 0 {
			return
		}
	}
}

// maxFailures is the number of failing seeds after which the rest are skipped.
const maxFailures = 3

// runInProcess runs w in a child process and returns its verdicts, also passing each to heard. A seed that crashes the
// child fails with the child's output.
func (w work) runInProcess(ctx context.Context, t *testing.T, heard func(verdict)) (all []verdict) {
	spec, err := json.Marshal(w)
	if err != nil {
		t.Error(err)
		return nil
	}

	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestLinearizable$", "-test.timeout=0", "-test.count=1")
	cmd.Env = append(os.Environ(), workEnv+"="+string(spec), "GOMAXPROCS=1")
	out, err := cmd.StdoutPipe()
	var noise bytes.Buffer

	cmd.Stderr = &noise
	if err == nil {
		err = cmd.Start()
	}

	if err != nil {
		t.Error(err)
		return nil
	}

	last, begun := int64(0), false
	var rest []string
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 64<<20)

	for lines.Scan() {
		b, is := strings.CutPrefix(lines.Text(), verdictPrefix)
		if !is {
			rest = append(rest, lines.Text())
			continue
		}

		var v verdict
		if err := json.Unmarshal([]byte(b), &v); err != nil {
			t.Error(err)
		}

		last, begun = v.Seed, v.Begun
		if !v.Begun {
			all = append(all, v)
			heard(v)
			rest = nil
		}
	}

	err = cmd.Wait()
	switch {
	case ctx.Err() != nil:
	case begun:
		path := filepath.Join(os.TempDir(), fmt.Sprintf("raftstore-history-%d.txt", last))
		text := strings.Join(rest, "\n") + "\n" + noise.String()
		_ = os.WriteFile(path, []byte(text), 0o644)
		v := verdict{
			Seed:   last,
			Counts: true,
			Wrong:  []string{fmt.Sprintf("the process ended (%v): %.600s", err, strings.TrimSpace(text))},
			Path:   path,
		}

		all = append(all, v)
		heard(v)
		if w.Again == 0 && last+w.Step < w.End {
			return append(all, work{First: last + w.Step, Step: w.Step, End: w.End}.runInProcess(ctx, t, heard)...)
		}
	case err != nil:
		t.Errorf("a worker: %v\n%s\n%s", err, strings.Join(rest, "\n"), noise.String())
	}

	return all
}

// TestLinearizable runs many short histories, each with a few faults, and checks all that they show.
func TestLinearizable(t *testing.T) {
	if spec := os.Getenv(workEnv); spec != "" {
		var w work
		if err := json.Unmarshal([]byte(spec), &w); err != nil {
			t.Fatal(err)
		}
		w.runSeeds(t)
		return
	}

	one := func(seed int64, plan []fault) {
		if v := runAndCheck(t, seed, plan); len(v.Wrong) > 0 || !v.Counts {
			t.Errorf("seed %d: %s; saved as %s", v.Seed, strings.Join(v.Wrong, "; "), v.Path)
		}
	}

	if testing.Short() {
		one(0, allFaults) // each kind, in one history
		return
	}

	units := 300 // a unit costs about a third of a second of CPU
	if scale.Factor() < 1 {
		// At a commit's scale each fault leads one history, and under the race detector a sixth of them do.
		units = 10 * scale.ForRace(len(allFaults), len(allFaults)/6)
	}

	seeds := slices.Collect(scale.Seeds(t, units))
	first, n := int64(seeds[0]), len(seeds)
	if n == 1 { // in this process, for debugging
		one(first, faultPlan(first))
		return
	}

	procs := min(runtime.GOMAXPROCS(0), n)
	var wg sync.WaitGroup
	var mu sync.Mutex
	var all []verdict
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	wrong := 0
	heard := func(v verdict) {
		mu.Lock()
		defer mu.Unlock()
		if len(v.Wrong) > 0 {
			wrong++
		}
		if wrong >= maxFailures {
			cancel()
		}
	}

	for i := range procs {
		wg.Go(func() {
			got := work{First: first + int64(i), Step: int64(procs), End: first + int64(n)}.runInProcess(ctx, t, heard)
			mu.Lock()
			defer mu.Unlock()
			all = append(all, got...)
		})
	}

	wg.Wait()
	slices.SortFunc(all, func(a, b verdict) int { return int(a.Seed - b.Seed) })
	report(t, all, n)
}

// report fails the test if a seed failed or too many were inconclusive.
func report(t *testing.T, all []verdict, n int) {
	faults, extra := map[string]int{}, map[string]int{}
	inconclusive, done, lost, wrong := 0, 0, 0, 0
	for _, v := range all {
		done, lost = done+v.Done, lost+v.Lost
		for _, f := range v.Faults {
			faults[f]++
		}

		for k, c := range v.Extra {
			extra[k] += c
		}

		if !v.Counts {
			inconclusive++
			t.Logf("seed %d does not count: %d operations done, faults %q", v.Seed, v.Done, v.Faults)
		}

		if len(v.Wrong) == 0 {
			continue
		}

		t.Errorf("seed %d: %s; saved as %s", v.Seed, strings.Join(v.Wrong, "; "), v.Path)
		wrong++
		if wrong == 1 {
			more := work{First: v.Seed, Again: maxReruns}.runInProcess(t.Context(), t, func(verdict) {})
			if k := len(more); k > 0 && len(more[k-1].Wrong) > 0 {
				t.Logf("seed %d failed again, when it ran for the %d. time: %s; saved as %s",
					v.Seed, k, strings.Join(more[k-1].Wrong, "; "), more[k-1].Path)
			} else {
				t.Logf("seed %d did not fail when it ran %d more times", v.Seed, k)
			}
		}
	}

	t.Logf("%d seeds, %d operations done, %d of unknown outcome; %s; %s",
		len(all), done, lost, formatCounts(faults), formatCounts(extra))
	if wrong >= maxFailures {
		return // the rest did not run
	}
	if len(all) != n {
		t.Errorf("%d of %d seeds ran", len(all), n)
	}

	if inconclusive > max(n/20, 2) { // a small sample may have two by chance
		t.Errorf("%d of %d seeds do not count: less than half of what they tried was done, or nothing was broken",
			inconclusive, n)
	}
	if n < 100 {
		return
	}

	for _, s := range allFaults {
		if faults[s.name] < n/len(allFaults) {
			t.Errorf("%q was met %d times only", s.name, faults[s.name])
		}
	}

	for _, k := range []string{
		"snapshots installed", "leases lost", "locks", "fenced writes", "fenced writes refused", "writes under a lock",
		"learners promoted", "removed", "wiped nodes vote again", "compactions", "two leaders",
		"writes while there were two leaders", "resets", "transfers",
		"moves of outsiders", "nodes that a disk stopped",
	} {
		if extra[k] < n/50 {
			t.Errorf("%q was met %d times only", k, extra[k])
		}
	}
}

func formatCounts(m map[string]int) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, fmt.Sprint(m[k], " ", k))
	}
	return strings.Join(out, ", ")
}

// TestSavedHistory checks a history that was saved, without running anything.
func TestSavedHistory(t *testing.T) {
	scale.Gate(t)

	path := os.Getenv("CLUSTERPARTS_HISTORY")
	if path == "" { // check that a history survives saving
		h := runScenario(t, 1, faultPlan(1))
		path = filepath.Join(t.TempDir(), "history.json")
		if err := h.save(path); err != nil {
			t.Fatal(err)
		}
	}

	h, err := load(path)
	if err != nil {
		t.Fatal(err)
	}

	begin := time.Now()
	wrong, _ := h.check(checkTimeout)
	t.Logf("%v; checked in %v", h, time.Since(begin))
	if len(wrong) > 0 {
		t.Errorf("%s", strings.Join(wrong, "; "))
	}
}
