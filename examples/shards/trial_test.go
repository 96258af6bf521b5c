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

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

var wantsTrial = flag.Bool("trial", false, "run the trial with real processes, which takes minutes")

const (
	shardCount       = 12
	trialClients     = 8
	incrementsPerKey = 10
	phaseTimeout     = 2 * time.Minute
)

// trial runs copies as processes, and keeps the clients' record of each key.
type trial struct {
	t      *testing.T
	dir    string
	client *http.Client
	listen map[string]string // by the copy's name
	ports  map[string]string // for HTTP

	acknowledged, refused, unknown atomic.Int64

	balancer sync.RWMutex // held by each request, so that a copy can be taken out as a load balancer would

	mu      sync.Mutex
	running map[string]*exec.Cmd // without those that are stopping
	serving map[string]bool      // those of them that have answered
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

	names := []string{"a", "b", "c", "d", "e", "f"}
	tr := newTrial(t, names)
	tr.runPhase("start 3", func() { tr.start(names[:3]...) })

	ctx, stopLoad := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	defer stopLoad()
	for id := range trialClients {
		clients.Go(func() { tr.runClient(ctx, id) })
	}
	clients.Go(func() { tr.followEvents(ctx) })

	runLoaded := func(name string, change func()) {
		tr.runPhase(name, change)
		goal := tr.acknowledged.Load() + 200
		tr.await(name+": increments", func() bool { return tr.acknowledged.Load() >= goal })
	}
	for range 3 {
		runLoaded("restart all", func() {
			tr.stopTogether(names[:3])
			tr.start(names[:3]...)
		})
	}

	failedBefore := tr.refused.Load() + tr.unknown.Load()
	runLoaded("grow to 6", func() { tr.start(names[3:]...) })
	for _, name := range names { // each copy has its turn, so Raft's leader has one too
		runLoaded("update "+name, func() {
			tr.stop(name)
			tr.start(name)
		})
	}
	for _, name := range names[3:] {
		runLoaded("remove "+name, func() { tr.stop(name) })
	}
	if failed := tr.refused.Load() + tr.unknown.Load() - failedBefore; failed > 0 {
		t.Errorf("the planned moves have failed %d requests", failed)
	}

	stopLoad()
	clients.Wait()
	tr.checkCounts()
}

func newTrial(t *testing.T, names []string) *trial {
	transport := &http.Transport{MaxIdleConnsPerHost: trialClients}
	tr := &trial{
		t: t, dir: t.TempDir(),
		client: &http.Client{Timeout: time.Minute, Transport: transport},
		listen: map[string]string{}, ports: map[string]string{},
		running: map[string]*exec.Cmd{}, serving: map[string]bool{}, tallies: map[string]tally{},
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
		process, _ := startCopy(tr.t, "-name", name, "-dir", filepath.Join(tr.dir, name),
			"-listen", tr.listen[name], "-http-port", tr.ports[name], "-join", founders)
		tr.mu.Lock()
		tr.running[name] = process
		tr.mu.Unlock()
	}

	for _, name := range names {
		tr.await(name+" serves", func() bool {
			status, _, _ := call(tr.client, http.MethodGet, "http://127.0.0.1:"+tr.ports[name]+"/stats")
			return status == http.StatusOK
		})
		tr.mu.Lock()
		tr.serving[name] = true
		tr.mu.Unlock()
	}
}

// stop first takes the copy out of those that get requests from clients.
func (tr *trial) stop(name string) {
	tr.balancer.Lock()
	tr.mu.Lock()
	delete(tr.serving, name)
	tr.mu.Unlock()
	tr.balancer.Unlock()

	tr.stopTogether([]string{name})
}

func (tr *trial) stopTogether(names []string) {
	var stopping []*exec.Cmd
	tr.mu.Lock()
	for _, name := range names {
		stopping = append(stopping, tr.running[name])
		tr.running[name].Process.Signal(syscall.SIGTERM)
		delete(tr.running, name)
	}
	tr.mu.Unlock()

	for i, process := range stopping {
		if err := process.Wait(); err != nil {
			tr.t.Fatalf("stopping %s: %v", names[i], err)
		}
	}
}

// followEvents keeps a stream open through each copy, which must hold up no stop.
func (tr *trial) followEvents(ctx context.Context) {
	var streams sync.WaitGroup
	defer streams.Wait()

	for _, port := range tr.ports {
		streams.Go(func() {
			url := "http://127.0.0.1:" + port + "/counts/k/events"
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				request, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
				send(&http.Client{Transport: tr.client.Transport}, request)
			}
		})
	}
}

func (tr *trial) listURLs() (urls []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	for _, name := range slices.Sorted(maps.Keys(tr.serving)) {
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
	tr.balancer.RLock()
	defer tr.balancer.RUnlock()

	urls := tr.listURLs()
	status, body, err := call(tr.client, http.MethodPost, urls[rand.IntN(len(urls))]+"/counts/"+key)
	failure, isNetworkError := errors.AsType[*net.OpError](err)

	switch {
	case isNetworkError && failure.Op == "dial", status == http.StatusServiceUnavailable:
		tr.refused.Add(1)
	case err != nil, status == http.StatusBadGateway:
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
