package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// leasePromises is the specification of leases: a lease and its keys live at least as long as any call reported,
// counted from the start of that call.
type leasePromises struct {
	mu    sync.Mutex
	until map[raftstore.LeaseID]time.Time
	ended map[raftstore.LeaseID]bool // it was, or may have been, revoked
}

func (p *leasePromises) made(id raftstore.LeaseID, began time.Time, left time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if end := began.Add(left); end.After(p.until[id]) {
		p.until[id] = end
	}
}

// broken reports whether it would break a promise if the lease were gone now.
func (p *leasePromises) broken(id raftstore.LeaseID) (by time.Duration, yes bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	by = time.Until(p.until[id])
	return by, by > 0 && !p.ended[id]
}

// Leases are granted, kept alive and looked at through all nodes, while leaders are cut off, paused, killed and
// transferred: no promise is broken, and in the end no lease is left.
func TestLeasePromises(t *testing.T) {
	kept, lapsed, denied := 0, 0, 0
	for seed := range seeds(t, 8) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			p := &leasePromises{until: map[raftstore.LeaseID]time.Time{}, ended: map[raftstore.LeaseID]bool{}}
			run, stop := context.WithCancel(ctx)

			var wg sync.WaitGroup
			var mu sync.Mutex
			for i := range 6 {
				wg.Go(func() {
					r := rand.New(rand.NewSource(int64(seed*100 + i)))
					any := func() *raftstore.Store { return c.Node(c.Names()[r.Intn(3)]) }
					id, key := raftstore.LeaseID(0), ""
					for n := 0; run.Err() == nil; time.Sleep(time.Duration(r.Intn(700)) * time.Millisecond) {
						s := any()
						if s == nil {
							continue
						}

						op, cancel := context.WithTimeout(run, time.Duration(200+r.Intn(3000))*time.Millisecond)
						began := time.Now()
						if id == 0 {
							n++
							id, key = raftstore.LeaseID(i*1000+n), fmt.Sprint("k", i, ".", n)

							info, err := s.GrantLease(op, id, time.Duration(3+r.Intn(3))*time.Second)
							if err == nil {
								_, err = s.Put(op, key, nil, raftstore.OnLease(id))
							}

							if err == nil {
								p.made(id, began, info.Left)
							} else {
								id = 0
							}

							cancel()
							continue
						}

						switch k := r.Intn(12); {
						case k < 5:
							info, err := s.KeepAlive(op, id)
							if err == nil {
								p.made(id, began, info.Left)
								mu.Lock()
								kept++
								mu.Unlock()
							}

							if by, yes := p.broken(id); errors.Is(err, raftstore.ErrNoLease) && yes {
								t.Errorf("seed %d: lease %d was denied %v before its end", seed, id, by)
							}
						case k < 7:
							info, err := s.TimeToLive(op, id)
							if by, yes := p.broken(id); err == nil && info.Left > info.TTL {
								t.Errorf("seed %d: %v left of %v", seed, info.Left, info.TTL)
							} else if errors.Is(err, raftstore.ErrNoLease) && yes {
								t.Errorf("seed %d: lease %d was denied %v before its end", seed, id, by)
							} else if err == nil {
								p.made(id, began, info.Left)
							}
						case k < 11:
							_, err := s.Get(op, key)
							gone := errors.Is(err, raftstore.ErrNotFound)
							if by, yes := p.broken(id); gone && yes {
								t.Errorf("seed %d: the key of lease %d was gone %v before its end", seed, id, by)
							}

							if gone {
								mu.Lock()
								lapsed++
								mu.Unlock()
								if err := s.Revoke(op, id); errors.Is(err, raftstore.ErrNoLease) {
									mu.Lock()
									denied++
									mu.Unlock()
								}
								id = 0
							}
						default:
							p.mu.Lock()
							p.ended[id] = true
							p.mu.Unlock()
							_ = s.Revoke(op, id)
							id = 0
						}

						cancel()
						if id != 0 && r.Intn(8) == 0 { // it is left alone for a while
							time.Sleep(time.Duration(r.Intn(9000)) * time.Millisecond)
						}
					}
				})
			}

			for range fullOrQuick(8, scale.ForRace(4, 2)) {
				time.Sleep(time.Duration(rng.Intn(3000)) * time.Millisecond)
				victim := c.Names()[rng.Intn(3)]
				if rng.Intn(2) == 0 {
					victim = c.Leader().Stats().Name
				}

				switch rng.Intn(5) {
				case 0:
					c.Partition([]string{victim})
				case 1:
					c.Pause(victim)
				case 2:
					for _, o := range c.Names() { // answers come late, and then not at all
						if o != victim {
							c.Delay(o, victim, time.Duration(100+rng.Intn(900))*time.Millisecond)
						}
					}
				case 3:
					c.Kill(victim)
				case 4:
					if s := c.Node(victim); s != nil {
						op, cancel := context.WithTimeout(ctx, time.Second)
						_ = s.TransferLeadership(op, "")
						cancel()
					}
				}

				time.Sleep(time.Duration(rng.Intn(6000)) * time.Millisecond)
				c.Resume(victim)
				c.Heal()
				if c.Node(victim) == nil {
					c.Restart(victim)
				}
			}

			stop()
			wg.Wait()
			c.Ready()
			time.Sleep(30 * time.Second)
			if ids, err := c.Any().Leases(ctx); err != nil || len(ids) > 0 {
				t.Errorf("seed %d: leases %v are left, %v", seed, ids, err)
			}
			if n, err := c.Any().Count(ctx, raftstore.Range{}); err != nil || n > 0 {
				t.Errorf("seed %d: %d keys are left, %v", seed, n, err)
			}
		})
	}

	if fullScale() && (kept == 0 || lapsed == 0 || denied == 0) {
		t.Errorf("kept alive %d times, %d lapsed, %d of them known to", kept, lapsed, denied)
	}
}
