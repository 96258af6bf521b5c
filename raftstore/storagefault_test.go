package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// A failing disk stops only its own node, whichever goroutine gets the error.
func TestStorageFault(t *testing.T) {
	for _, who := range []string{"leader", "follower"} {
		for _, fault := range []error{syscall.EIO, syscall.ENOSPC, syscall.EROFS} {
			t.Run(fmt.Sprint(who, " ", fault), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, ctx context.Context) {
					c := raftstoretest.New(t, 3)
					victim, other := c.Leader(), c.Follower()
					if who == "follower" {
						victim, other = other, victim
					}

					mustPut(t, ctx, other, "before", "v")
					name := victim.Stats().Name
					c.FailDisk(name, fault)
					mustPut(t, ctx, other, "during", "v")

					select {
					case <-victim.Done():
					case <-time.After(30 * time.Second):
						t.Fatal("the node goes on")
					}

					if err := victim.Err(); !errors.Is(err, raftstore.ErrStorage) || !errors.Is(err, fault) {
						t.Errorf("it stopped with %v", err)
					}
					if _, err := victim.Get(ctx, "before"); !errors.Is(err, raftstore.ErrStorage) {
						t.Errorf("a read on it: %v", err)
					}

					mustPut(t, ctx, other, "after", "v")
					c.FailDisk(name, nil)
					c.Stop(name)
					c.Restart(name)
					wantValue(t, ctx, c.Node(name), "during", "v")
					wantValue(t, ctx, c.Node(name), "after", "v")
				})
			})
		}
	}
}

// The disk fills up at any call while puts are under way: each error says whether the put may have been applied.
func TestDiskFullOutcomes(t *testing.T) {
	sure, unknown := 0, 0
	for at := 0; at < 40; at += fullOrQuick(1, 3) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.Empty(t, raftstoretest.Seed(int64(at)))
			name := c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 1 })

			s, calls := c.Node(name), 0
			var mu sync.Mutex
			c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
				mu.Lock()
				defer mu.Unlock()

				if !op.Kind.Changes() {
					return disk.Fault{}
				}

				calls++
				if calls > at {
					return disk.Fault{Err: syscall.ENOSPC}
				}

				return disk.Fault{}
			})

			var wg sync.WaitGroup
			outcome := map[string]error{}
			for i := range 30 {
				wg.Go(func() {
					key := fmt.Sprint("k", i)
					time.Sleep(time.Duration(i/3) * 10 * time.Millisecond)
					_, err := s.Put(ctx, key, []byte("v"))
					mu.Lock()
					outcome[key] = err
					mu.Unlock()
				})
			}

			wg.Wait()
			c.Stop(name)
			c.Restart(name)
			c.Ready()

			for key, err := range outcome {
				_, gerr := c.Node(name).Get(ctx, key)
				there := gerr == nil
				switch {
				case err == nil && !there:
					t.Errorf("%d: %s was acknowledged and is lost: %v", at, key, gerr)
				case err == nil:
				case !errors.Is(err, raftstore.ErrStorage) || !errors.Is(err, syscall.ENOSPC):
					t.Errorf("%d: %s: %v", at, key, err)
				case errors.Is(err, raftstore.ErrUnknownOutcome):
					unknown++
				case there:
					t.Errorf("%d: %s is there, after %v", at, key, err)
				default:
					sure++
				}
			}
		})
	}

	t.Logf("%d surely not applied, %d unknown", sure, unknown)
	if sure == 0 || unknown == 0 {
		t.Error("not both were seen")
	}
}

// A storage fault during an election does not panic either.
func TestStorageFaultInElection(t *testing.T) {
	for seed := range seeds(t, 10) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			lead, victim := c.Leader(), c.Follower()
			c.FailDisk(victim.Stats().Name, syscall.EIO)

			if err := lead.TransferLeadership(ctx, ""); err != nil {
				c.Kill(lead.Stats().Name) // to the victim, which could not take it
				time.Sleep(3 * time.Second)
				c.Restart(lead.Stats().Name)
			}

			<-victim.Done()
			for _, s := range c.Stores() {
				if s != victim {
					mustPut(t, ctx, s, "k", "v")
				}
			}
		})
	}
}

// A returning node first stores the new term, and a fault there stops it. That write happens on Raft's main loop, never
// on the goroutine that handles heartbeats.
func TestStorageFaultOnReturn(t *testing.T) {
	for seed := range seeds(t, 10) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			lead, victim := c.Leader(), c.Follower()

			name := victim.Stats().Name
			third := ""
			for _, n := range c.Names() {
				if n != name && n != lead.Stats().Name {
					third = n
				}
			}

			c.Partition([]string{name})
			if err := lead.TransferLeadership(ctx, third); err != nil {
				t.Fatal(err)
			}

			mustPut(t, ctx, lead, "before", "v")
			var mu sync.Mutex
			var stack []byte
			c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
				if !op.Kind.Changes() {
					return disk.Fault{}
				}
				mu.Lock()
				defer mu.Unlock()
				if stack == nil {
					stack = debug.Stack()
				}
				return disk.Fault{Err: syscall.EIO}
			})

			c.Heal()
			<-victim.Done()
			if err := victim.Err(); !errors.Is(err, raftstore.ErrStorage) || !errors.Is(err, syscall.EIO) {
				t.Errorf("it stopped with %v", err)
			}

			mu.Lock()
			if bytes.Contains(stack, []byte("handleConn")) {
				t.Errorf("seed %d: on the connection's goroutine:\n%s", seed, stack)
			}
			mu.Unlock()

			mustPut(t, ctx, lead, "after", "v")
		})
	}
}
