package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// copies runs the service on each node of a cluster, and knows who works on each shard.
type copies struct {
	*raftstoretest.Cluster
	t  *testing.T
	wg sync.WaitGroup

	mu      sync.Mutex
	working owners
}

func (c *copies) start(name string) {
	s := &service{store: c.Node(name), name: name, addr: name, log: log.New(io.Discard, "", 0)}
	s.work = func(ctx context.Context, shard int, held *raftstore.Held) error {
		c.handOver(shard, "", name)
		defer c.handOver(shard, name, "")
		return s.countInShard(ctx, shard, held)
	}
	c.wg.Go(func() { s.run(c.t.Context()) })
}

func (c *copies) handOver(shard int, from, to string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.working[shard] != from {
		c.t.Errorf("shard %d goes from %q to %q while %q works on it", shard, from, to, c.working[shard])
	}
	c.working[shard] = to
}

func (c *copies) awaitEven(names []string) {
	c.Until(fmt.Sprint("even shards on ", names), func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()

		load := map[string]int{}
		for _, name := range c.working {
			load[name]++
		}
		return !slices.ContainsFunc(names, func(name string) bool { return load[name] != shardCount/len(names) })
	})
}

func TestShardsComeBackAndHaveOneWriter(t *testing.T) {
	for seed := range scale.Seeds(t, 30) {
		synctest.Test(t, func(t *testing.T) {
			c := &copies{Cluster: raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed))), t: t}
			t.Cleanup(c.wg.Wait)
			for _, name := range c.Names() {
				c.start(name)
			}
			c.awaitEven(c.Names())

			random := rand.New(rand.NewPCG(seed, 0))
			for i, name := range c.Names() {
				time.Sleep(time.Duration(1500+random.IntN(2000)) * time.Millisecond)
				others := slices.Delete(c.Names(), i, i+1)
				if random.IntN(2) == 0 {
					c.Crash(name)
					c.awaitEven(others)
					c.Restart(name)
					c.start(name)
				} else {
					c.Partition([]string{name})
					c.awaitEven(others)
					c.Heal()
				}
				c.awaitEven(c.Names())
			}

			// A second writer would have written some count twice.
			for shard := range shardCount {
				kv, err := c.Leader().Get(t.Context(), fmt.Sprint("/counts/", shard))
				if err != nil || string(kv.Value) != fmt.Sprint(kv.Version) {
					t.Errorf("shard %d has the count %s after %d writes: %v", shard, kv.Value, kv.Version, err)
				}
			}
		})
	}
}

func TestAFormerOwnerCannotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		s := &service{store: raftstoretest.New(t, 1).Leader(), log: log.New(io.Discard, "", 0)}
		held, err := s.store.Campaign(ctx, "shard-0", nil)
		if err != nil {
			t.Fatal(err)
		}
		held.Release(ctx)

		if err := s.countInShard(ctx, 0, held); !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("got %v, want a conflict", err)
		}
	})
}

func TestEvenOutMovesFewShards(t *testing.T) {
	var current owners
	for _, step := range []struct {
		peers string
		moves int
	}{{"a b c", 12}, {"a b c", 0}, {"a c", 4}, {"a b c", 4}, {"", 0}, {"a b c d e", 4}} {
		next, moves := current.evenOut(strings.Fields(step.peers)), 0
		for shard := range next {
			if next[shard] != current[shard] {
				moves++
			}
		}

		if moves != step.moves {
			t.Errorf("for %q, %v became %v; want %d moves", step.peers, current, next, step.moves)
		}
		current = next
	}
}

func TestOpenPortNamesTheFlags(t *testing.T) {
	cfg := raftstore.Config{Name: "a", Dir: t.TempDir(), Listen: "192.0.2.1:7001"}
	if _, err := openStore(cfg, ""); err == nil || !strings.Contains(err.Error(), "-insecure") {
		t.Errorf("openStore returned %v", err)
	}
}

func TestASingleCopyTakesAllShards(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
	defer stop()

	cfg := raftstore.Config{Name: "a", Dir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 1}
	output, out := io.Pipe()
	go func() { out.CloseWithError(runCopy(ctx, cfg, "", out)) }()

	lines, taken := bufio.NewScanner(output), 0
	for lines.Scan() {
		if strings.HasPrefix(lines.Text(), "takes shard") {
			taken++
		}
		if taken == shardCount {
			stop()
		}
	}

	if lines.Err() != nil || taken < shardCount {
		t.Errorf("it took %d shards: %v", taken, lines.Err())
	}
}
