package shards_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// TestRandomService checks a service with state in memory under requests, streams, joins, stops with and without
// KeepFor, functions that hang, and a stop of all:
//
//  1. No request is served twice, and one that got status 503 not at all.
//  2. No request fails while shards move as planned, except with status 503 under KeepFor.
//  3. Each acknowledged change is saved, unless a function has hung. Then Run or Stats says so.
//  4. A stream ends soon after its tenure, and holds up no stop.
func TestRandomService(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			inLab(t, 1+random.IntN(12), func(l *lab) { newTrial(l, random).run() }, raftstoretest.Seed(int64(seed)))
		})
	}
}

type trial struct {
	*lab
	random  *rand.Rand
	journal *journal
	keepFor time.Duration
	running map[string]*process
	front   *process // takes the clients' requests, and is no member

	hungShard atomic.Int64 // its next save outlasts StopTimeout; -1 for none
	mayFail   atomic.Bool

	mu       sync.Mutex
	statuses map[string]int  // by word
	mayLose  map[int]bool    // the shards whose function has hung
	shardOf  map[string]int  // by word
	entries  map[string]bool // the URLs that take requests
}

func newTrial(l *lab, random *rand.Rand) *trial {
	tr := &trial{
		lab: l, random: random, running: map[string]*process{},
		keepFor:  time.Duration(random.IntN(3)/2) * 8 * time.Second,
		statuses: map[string]int{}, mayLose: map[int]bool{}, shardOf: map[string]int{}, entries: map[string]bool{},
	}
	tr.hungShard.Store(-1)

	drawTimes := func(most time.Duration) func(int) time.Duration {
		times := make([]time.Duration, l.shards)
		for shard := range times {
			times[shard] = time.Duration(random.IntN(2)) * time.Duration(random.Int64N(int64(most)))
		}
		return func(shard int) time.Duration { return times[shard] }
	}

	usualSave := drawTimes(3 * time.Second)
	tr.journal = &journal{load: drawTimes(2 * time.Second), work: drawTimes(time.Second), served: map[string]int{}}
	tr.journal.save = func(shard int) time.Duration {
		if tr.hungShard.CompareAndSwap(int64(shard), -1) {
			tr.mu.Lock()
			defer tr.mu.Unlock()
			tr.mayLose[shard] = true
			return 11 * time.Second
		}
		return usualSave(shard)
	}
	return tr
}

func (tr *trial) run() {
	hosts := []string{"n0", "n1", "n2", "a", "b"}
	for _, from := range append(hosts, "front") { // so the views of the members differ
		for _, to := range hosts {
			delay := time.Duration(tr.random.IntN(3)*tr.random.IntN(10)) * time.Millisecond
			tr.Delay(from, to, delay)
			tr.Delay(to, from, delay)
		}
	}

	tr.front = tr.startProcess("front", processSettings{isRouter: true}, nil)
	tr.entries[tr.front.url] = true
	for _, name := range tr.Names() {
		tr.start(name)
	}
	tr.awaitRest()

	ctx, stopClients := context.WithCancel(tr.Context())
	var clients sync.WaitGroup
	for id := range 4 {
		random, browser := rand.New(rand.NewPCG(tr.random.Uint64(), 0)), tr.browser(1+id%2)
		clients.Go(func() { tr.postWords(ctx, random, browser, id) })
		clients.Go(func() { tr.followStreams(ctx, browser, strconv.Itoa(id)) })
	}

	for range 5 {
		tr.change(hosts[3+tr.random.IntN(2)])
	}
	tr.stopAll()
	stopClients()
	clients.Wait()
	tr.checkWords()
}

func (tr *trial) start(name string) {
	settings := processSettings{member: shards.Member{KeepFor: tr.keepFor}, endsStore: true}
	p := tr.startProcess(name, settings, tr.journal.serveShard)
	tr.running[name] = p

	if slices.Contains(tr.Names(), name) { // it runs until the end
		tr.entries[p.url] = true
	}
}

func (tr *trial) awaitRest() {
	tr.settle(slices.Collect(maps.Values(tr.running))...)
	time.Sleep(time.Duration(tr.random.IntN(3000)) * time.Millisecond)
}

// change lets a member join or stop, and perhaps come back at once.
func (tr *trial) change(name string) {
	p := tr.running[name]
	if p == nil {
		tr.start(name)
		tr.awaitRest()
		return
	}

	hangs := tr.random.IntN(4) == 0 && p.Stats().Local > 0
	if hangs {
		time.Sleep(3 * time.Second) // its functions have loaded
		tr.hungShard.Store(int64(p.ShardOf(p.keyOf())))
	}

	delete(tr.running, name)
	if err := p.shutDown(); errors.Is(err, shards.ErrNotSaved) != hangs || !hangs && err != nil {
		tr.Errorf("%s stops with %v; a function hangs: %v", name, err, hangs)
	}

	if tr.random.IntN(2) == 0 {
		tr.start(name)
	}
	tr.awaitRest()
}

// stopAll stops the members that are clients, and then all replicas together.
func (tr *trial) stopAll() {
	for _, name := range []string{"a", "b"} {
		if p := tr.running[name]; p != nil {
			delete(tr.running, name)
			tr.check(p.shutDown())
		}
	}

	tr.mayFail.Store(true)
	for _, p := range tr.running {
		p.stop()
	}
	for _, p := range tr.running {
		if err := p.shutDown(); err != nil || p.Stats().FailedSaves > 0 {
			tr.Errorf("in the stop of all, %s has %v and %+v", p.name, err, p.Stats())
		}
	}
	tr.front.server.Close()
}

func (tr *trial) postWords(ctx context.Context, random *rand.Rand, browser *http.Client, id int) {
	var requests sync.WaitGroup
	defer requests.Wait()

	entries := slices.Sorted(maps.Keys(tr.entries))
	for n := 0; retry.Sleep(ctx, time.Duration(random.IntN(400))*time.Millisecond); n++ {
		word, key := fmt.Sprint(id, "-", n), strconv.Itoa(random.IntN(50))
		url := entries[random.IntN(len(entries))] + "/?key=" + key

		requests.Go(func() {
			status, text := post(browser, url, strings.NewReader(word))
			mayBeRefused := status == http.StatusServiceUnavailable && tr.keepFor > 0
			if status != http.StatusOK && !mayBeRefused && !tr.mayFail.Load() {
				tr.Errorf("a planned move has failed a request: %d %s", status, text)
			}

			tr.mu.Lock()
			defer tr.mu.Unlock()
			tr.statuses[word], tr.shardOf[word] = status, tr.front.ShardOf(key)
		})
	}
}

func (tr *trial) followStreams(ctx context.Context, browser *http.Client, key string) {
	for retry.Sleep(ctx, 100*time.Millisecond) {
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, tr.front.url+"/?key="+key, nil)
		response, err := browser.Do(request)
		if err != nil {
			continue
		}

		var token uint64
		body := bufio.NewReader(response.Body)
		if _, err := fmt.Fscanln(body, &token); err == nil {
			tr.expectEndWithTenure(body, key, token)
		}
		response.Body.Close()
	}
}

func (tr *trial) expectEndWithTenure(stream io.Reader, key string, token uint64) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		io.Copy(io.Discard, stream)
	}()

	for wasReplaced := false; ; {
		select {
		case <-ended:
			return
		case <-time.After(2 * time.Second):
		}

		if wasReplaced {
			tr.Errorf("the stream of tenure %d has outlasted it", token)
			return
		}
		owner, _ := tr.front.Owner(key)
		wasReplaced = owner.Token > token
	}
}

func (tr *trial) checkWords() {
	tr.Heal()
	for _, name := range tr.Names() {
		tr.Stop(name)
		tr.Restart(name)
	}

	saved := map[string]bool{}
	for shard := range tr.shards {
		kv, _ := tr.Leader().Get(tr.Context(), journalKey(shard))
		for word := range strings.FieldsSeq(string(kv.Value)) {
			saved[word] = true
		}
	}

	for word, status := range tr.statuses {
		switch served := tr.journal.served[word]; {
		case served > 1, served > 0 && status == http.StatusServiceUnavailable:
			tr.Errorf("%s has the status %d, and was served %d times", word, status, served)
		case status == http.StatusOK && !saved[word] && !tr.mayLose[tr.shardOf[word]]:
			tr.Errorf("%s was acknowledged, and is not saved", word)
		}
	}
	if len(saved) == 0 && len(tr.mayLose) < tr.shards {
		tr.Error("nothing is saved")
	}
}
