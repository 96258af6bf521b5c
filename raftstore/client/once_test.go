package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Each of these writes would fail, or answer otherwise, if it were applied a second time.
func TestWriteWhoseReplyIsLostIsSettled(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		c := l.connectTo(server)
		must(c.Put(l.ctx, "gone", nil))
		before := must(c.Put(l.ctx, "swapped", []byte("old")))
		ended := must(c.GrantLease(l.ctx, 0, time.Minute))
		l.Cut(server, "app")

		var writers sync.WaitGroup
		for name, write := range map[string]func() (isRight bool, err error){
			"Put": func() (bool, error) { return true, errorOf(c.Put(l.ctx, "new", nil, raftstore.IfAbsent())) },
			"Put that fails": func() (bool, error) {
				conflict, ok := errors.AsType[*raftstore.ConflictError](
					errorOf(c.Put(l.ctx, "k", nil, raftstore.If(raftstore.Absent("k"), raftstore.Exists("no")))),
				)
				return ok && conflict.Cond.Key == "no", nil
			},
			"DeleteRange": func() (bool, error) {
				n, _, err := c.DeleteRange(l.ctx, raftstore.Range{Prefix: "gone"})
				return n == 1, err
			},
			"Txn": func() (bool, error) {
				r, err := c.Txn(l.ctx, raftstore.Txn{
					Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "swapped", Prev: true}},
				})
				return err == nil && string(r.Results[0].KVs[0].Value) == "old", err
			},
			"GrantLease": func() (bool, error) {
				info, err := c.GrantLease(l.ctx, 0, time.Minute)
				return slices.Equal(must(c.Leases(l.ctx)), []raftstore.LeaseID{info.ID}), err
			},
			"Revoke":  func() (bool, error) { return true, c.Revoke(l.ctx, ended.ID) },
			"Compact": func() (bool, error) { return true, c.Compact(l.ctx, before) },
		} {
			writers.Go(func() {
				if isRight, err := write(); !isRight || err != nil {
					l.Errorf("%s: result is right: %v, error %v", name, isRight, err)
				}
			})
		}

		writers.Wait()
		if rev := l.Leader().Revision(); rev != before+3 || c.Stats().Server == server {
			l.Errorf("%d revisions for three writes; %+v", rev-before, c.Stats())
		}
	})
}

// If the lost commit were taken for a conflict, the function would run again, on its own result.
func TestUpdateWhoseReplyIsLostRunsOnce(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		c := l.connectTo(server)
		before, runs := must(c.Put(l.ctx, "k", []byte("a"))), 0
		rev, err := c.Update(l.ctx, func(tx *raftstore.Tx) error {
			kv, err := tx.Get("k")
			tx.Put("k", []byte(string(kv.Value)+"b"))
			runs++
			l.Cut(server, "app")
			return err
		})

		got := must(l.Leader().Get(l.ctx, "k"))
		if err != nil || runs != 1 || rev != before+1 || string(got.Value) != "ab" || c.Stats().Server == server {
			l.Errorf("%d runs give %q, %d revisions later, %v; %+v", runs, got.Value, rev-before, err, c.Stats())
		}
	})
}

func TestWriteThatCannotBeSettledHasAnUnknownOutcome(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		l.Cut("n0", "app")
		time.AfterFunc(time.Second, func() { l.Kill("n0") })
		_, err := c.Put(l.within(10*time.Second), "k", nil)
		l.expectError("the put", err, raftstore.ErrUnknownOutcome, context.DeadlineExceeded)
		if errors.Is(err, raftstore.ErrNoLeader) {
			l.Error(err)
		}
	})
}

// Writers swap unique values into one key while nodes fail. The store's history must consist of exactly their writes,
// each at the revision and after the value that its writer was told.
func TestWritesAreAppliedExactlyOnceUnderRandomFaults(t *testing.T) {
	scale.Gate(t)

	frequentSnapshots := raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.SnapshotBytes = 4 << 10 })
	for seed := range scale.Seeds(t, scale.ForRace(20, 10)) {
		inLab(t, 3, func(l *lab) {
			first := must(l.Any().Put(l.ctx, "k", []byte("0")))
			for _, name := range l.Names() {
				// So that a fault meets writes that are sent, proposed, committed and answered.
				l.Delay("app", name, 10*time.Millisecond)
				l.Delay(name, "app", 15*time.Millisecond)
				for _, other := range l.othersThan(name) {
					l.Delay(name, other, 5*time.Millisecond)
				}
			}

			clients := []*client.Client{l.connectTo("n0"), l.connectTo("n1")}
			ctx, stop := context.WithCancel(l.ctx)

			var writers sync.WaitGroup
			var told [4][]string
			for w := range told {
				writers.Go(func() {
					for i := 0; ctx.Err() == nil; i++ {
						time.Sleep(time.Duration(w) * 3 * time.Millisecond) // the writers are not in step
						value := fmt.Append(nil, w, "/", i)

						r, err := clients[w%2].Txn(l.ctx, raftstore.Txn{
							Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k", Value: value, Prev: true}},
						})
						if err != nil {
							l.Errorf("seed %d: %v", seed, err)
							return
						}

						told[w] = append(told[w],
							fmt.Sprintf("%d: %s after %s", r.Revision, value, r.Results[0].KVs[0].Value))
					}
				})
			}

			rng := rand.New(rand.NewPCG(seed, 0))
			for range 6 {
				l.Until("it has a server", func() bool { return clients[0].Stats().Ready })
				time.Sleep(time.Duration(50+rng.IntN(200)) * time.Millisecond)
				failServer(l, rng, clients[0].Stats().Server)
			}

			stop()
			writers.Wait()

			var stored []string
			last := must(l.Leader().Get(l.ctx, "k")).Mod
			for b, err := range l.Leader().History(l.ctx, raftstore.Range{}, first+1, raftstore.Prev()) {
				l.check(err)
				for _, c := range b.Changes {
					stored = append(stored, fmt.Sprintf("%d: %s after %s", b.Revision, c.KV.Value, c.Prev.Value))
				}
				if b.Revision == last {
					break
				}
			}

			all := slices.Concat(told[:]...)
			slices.Sort(all)
			slices.Sort(stored)
			if !slices.Equal(all, stored) || clients[0].Stats().Moves < 3 {
				l.Errorf("seed %d: %d writes were acknowledged and %d stored, or others; %+v",
					seed, len(all), len(stored), clients[0].Stats())
			}
		}, frequentSnapshots, raftstoretest.Seed(int64(seed)))
	}
}

// failServer returns when the cluster is whole again.
func failServer(l *lab, rng *rand.Rand, server string) {
	down := []string{server}
	switch rng.IntN(4) {
	case 0: // what it has read is proposed late, after the copies
		l.Pause(server)
		time.Sleep(5 * time.Second)
		l.Resume(server)
		return
	case 1:
		down = l.Names()
	}

	for _, name := range down {
		[]func(string){l.Kill, l.Crash}[rng.IntN(2)](name)
	}

	time.Sleep(time.Duration(rng.IntN(1000)) * time.Millisecond)
	for _, name := range down {
		l.Restart(name)
	}

	l.Ready()
}
