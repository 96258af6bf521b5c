//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/porttest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

var wantsTrial = flag.Bool("trial", false, "run the trial with real processes, which takes minutes")

const (
	copyEnv          = "SHARDS_TRIAL_COPY" // makes the test binary the program
	trialClients     = 8
	incrementsPerKey = 10
	phaseTimeout     = 2 * time.Minute
)

func TestMain(m *testing.M) {
	if os.Getenv(copyEnv) != "" {
		main()
		return
	}
	m.Run()
}

// trial runs copies as processes, and keeps the clients' record of each key.
type trial struct {
	t      *testing.T
	dir    string
	client *http.Client
	listen map[string]string // by the copy's name
	ports  map[string]string // for HTTP

	acknowledged, refused, unknown atomic.Int64

	mu      sync.Mutex
	running map[string]*exec.Cmd // without those that are paused or stopping
	tallies map[string]tally     // by key
}

// tally is what a client knows of a key. A key has one client, and is given up after an unknown outcome. So its count
// is known exactly until then, and a lost increment cannot make up for a double one.
type tally struct {
	count     int
	isInDoubt bool // one more may have counted
}

func TestTrialWithProcesses(t *testing.T) {
	if !*wantsTrial {
		t.Skip("needs -trial: see .ci/nightly parts shards-processes")
	}

	names := []string{"a", "b", "c", "d", "e"}
	tr := newTrial(t, names)
	tr.runPhase("start 3", func() { tr.start(names[:3]...) })

	ctx, stopLoad := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	defer stopLoad()
	for id := range trialClients {
		clients.Go(func() { tr.runClient(ctx, id) })
	}

	runLoaded := func(name string, change func()) {
		tr.runPhase(name, change)
		goal := tr.acknowledged.Load() + 200
		tr.await(name+": increments", func() bool { return tr.acknowledged.Load() >= goal })
	}
	runLoaded("grow to 5", func() { tr.start(names[3:]...) })

	// Each copy has its turn, so Raft's leader has one too.
	for _, name := range names {
		runLoaded("kill -9 "+name, func() { tr.signal(name, syscall.SIGKILL).Wait() })
		runLoaded("restart "+name, func() { tr.start(name) })
	}
	for _, name := range names {
		var paused *exec.Cmd
		runLoaded("SIGSTOP "+name, func() { paused = tr.signal(name, syscall.SIGSTOP) })
		runLoaded("SIGCONT "+name, func() {
			paused.Process.Signal(syscall.SIGCONT)
			tr.enlist(name, paused)
		})
	}
	for _, name := range names {
		runLoaded("update "+name, func() {
			tr.stop(name)
			tr.start(name)
		})
	}
	runLoaded("shrink to 4", func() { tr.stop("e") })
	runLoaded("shrink to 3", func() { tr.stop("d") })

	stopLoad()
	clients.Wait()
	tr.checkCounts()
}

func newTrial(t *testing.T, names []string) *trial {
	transport := &http.Transport{MaxIdleConnsPerHost: trialClients}
	tr := &trial{
		t: t, dir: t.TempDir(),
		client: &http.Client{Timeout: 2 * requestTimeout, Transport: transport},
		listen: map[string]string{}, ports: map[string]string{},
		running: map[string]*exec.Cmd{}, tallies: map[string]tally{},
	}
	for _, name := range names {
		tr.listen[name] = porttest.Addr(t)
		tr.ports[name] = fmt.Sprint(porttest.Port(t))
	}
	return tr
}

func (tr *trial) start(names ...string) {
	founders := strings.Join([]string{tr.listen["a"], tr.listen["b"], tr.listen["c"]}, ",")
	for _, name := range names {
		process := exec.Command(os.Args[0], "-name", name, "-dir", filepath.Join(tr.dir, name),
			"-listen", tr.listen[name], "-http-port", tr.ports[name], "-join", founders)
		process.Env = append(os.Environ(), copyEnv+"=1")
		process.Stderr = tr.t.Output()
		if err := process.Start(); err != nil {
			tr.t.Fatalf("starting %s: %v", name, err)
		}

		tr.t.Cleanup(func() {
			process.Process.Kill()
			process.Wait()
		})
		tr.enlist(name, process)
	}
}

func (tr *trial) enlist(name string, process *exec.Cmd) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.running[name] = process
}

// signal also takes the copy out of those that get new requests.
func (tr *trial) signal(name string, signal syscall.Signal) *exec.Cmd {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	process := tr.running[name]
	delete(tr.running, name)
	if err := process.Process.Signal(signal); err != nil {
		tr.t.Fatalf("signalling %s: %v", name, err)
	}
	return process
}

func (tr *trial) stop(name string) {
	if err := tr.signal(name, syscall.SIGTERM).Wait(); err != nil {
		tr.t.Fatalf("stopping %s: %v", name, err)
	}
}

func (tr *trial) listURLs() (urls []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(tr.running)) {
		urls = append(urls, "http://127.0.0.1:"+tr.ports[name])
	}
	return urls
}

func (tr *trial) await(what string, holds func() bool) {
	for deadline := time.Now().Add(phaseTimeout); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			tr.t.Fatalf("%s: not reached in %v", what, phaseTimeout)
		}
	}
}

// runPhase makes a change, and waits until the shards are balanced.
func (tr *trial) runPhase(name string, change func()) {
	began := time.Now()
	change()
	tr.await(name+": balance", tr.isBalanced)
	tr.t.Logf("%-12s balanced after %5d ms; so far %d acknowledged, %d refused, %d unknown", name,
		time.Since(began).Milliseconds(), tr.acknowledged.Load(), tr.refused.Load(), tr.unknown.Load())
}

func (tr *trial) isBalanced() bool {
	urls := tr.listURLs()
	var held []int
	total := 0
	for _, url := range urls {
		var stats shards.Stats
		_, body, err := call(tr.client, http.MethodGet, url+"/stats")
		if err != nil || json.Unmarshal([]byte(body), &stats) != nil {
			return false
		}
		if stats.Members != len(urls) || stats.Unowned > 0 || stats.Moving > 0 {
			return false
		}

		held = append(held, stats.Local)
		total += stats.Local
	}
	return total == shardCount && slices.Max(held)-slices.Min(held) <= 1
}

func (tr *trial) runClient(ctx context.Context, id int) {
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprint(id, "-", n)
		var known tally
		for attempt := 0; attempt < incrementsPerKey && !known.isInDoubt; attempt++ {
			known = tr.sendIncrement(key, known)
			time.Sleep(10 * time.Millisecond)
		}

		tr.mu.Lock()
		tr.tallies[key] = known
		tr.mu.Unlock()
	}
}

func (tr *trial) sendIncrement(key string, known tally) tally {
	urls := tr.listURLs()
	status, body, err := call(tr.client, http.MethodPost, urls[rand.IntN(len(urls))]+"/counts/"+key)
	failure, isNetworkError := errors.AsType[*net.OpError](err)

	switch {
	case isNetworkError && failure.Op == "dial", status == statusNotCounted:
		tr.refused.Add(1)
	case err != nil, status == statusUnknown:
		tr.t.Logf("the outcome for %s is unknown: %q, %v", key, body, err)
		tr.unknown.Add(1)
		known.isInDoubt = true
	default:
		tr.acknowledged.Add(1)
		known.count++
		if status != http.StatusOK || body != strconv.Itoa(known.count) {
			tr.t.Errorf("increment %d of %s returned %d %s", known.count, key, status, body)
		}
	}
	return known
}

func (tr *trial) checkCounts() {
	urls := tr.listURLs()
	countedInDoubt := 0
	for key, known := range tr.tallies {
		_, body, err := call(tr.client, http.MethodGet, urls[rand.IntN(len(urls))]+"/counts/"+key)
		switch {
		case body == strconv.Itoa(known.count):
		case body == strconv.Itoa(known.count+1) && known.isInDoubt:
			countedInDoubt++
		default:
			tr.t.Errorf("%s has the count %q after %+v: %v", key, body, known, err)
		}
	}

	tr.t.Logf("%d keys: %d increments acknowledged, %d refused, and %d unknown, of which %d counted",
		len(tr.tallies), tr.acknowledged.Load(), tr.refused.Load(), tr.unknown.Load(), countedInDoubt)
}
