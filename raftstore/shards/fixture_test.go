package shards_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

func TestMain(m *testing.M) { leak.Main(m) }

// lab is a store of three voters in virtual time, and the members of a group. It records each run of their functions.
type lab struct {
	*testing.T
	*raftstoretest.Cluster
	shards  int
	members map[string]*member

	// work is what a function does. Default: it waits for the end of its context.
	work func(ctx context.Context, m *member, held *shards.Held) error

	mu   sync.Mutex
	runs [][]*run // by shard, in the order of their starts
}

type run struct {
	member       string
	held         *shards.Held
	began, ended time.Time
}

// store is a replica or a client.
type store interface {
	shards.Store
	Put(ctx context.Context, key string, value []byte, opts ...raftstore.WriteOption) (raftstore.Revision, error)
}

type member struct {
	*shards.Group
	name  string
	store store
	stop  context.CancelFunc
	done  chan struct{}
	err   error // of Run
}

func inLab(t *testing.T, count int, test func(*lab), opts ...raftstoretest.Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{T: t, Cluster: raftstoretest.New(t, 3, opts...), shards: count}
		l.members, l.runs = map[string]*member{}, make([][]*run, count)
		test(l)
	})
}

func (l *lab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) openClient(host string) *client.Client {
	l.Helper()
	servers := []string{l.Addr("n0"), l.Addr("n1"), l.Addr("n2")}
	c, err := client.Open(client.Config{Servers: servers, Network: l.Network(host)})
	l.check(err)
	l.Cleanup(func() { c.Close() })
	return c
}

func (l *lab) open(s shards.Store) *shards.Group {
	l.Helper()
	g, err := shards.Open(l.Context(), s, shards.Config{Name: "g", Shards: l.shards})
	l.check(err)
	l.Cleanup(func() { g.Close() })
	return g
}

// join starts members: each on the node of its name, or else as a client.
func (l *lab) join(names ...string) {
	l.Helper()
	for _, name := range names {
		l.joinAs(shards.Member{Name: name})
	}
}

func (l *lab) joinAs(settings shards.Member) *member {
	l.Helper()
	m := &member{name: settings.Name, done: make(chan struct{})}
	if slices.Contains(l.Names(), m.name) {
		m.store = l.Node(m.name)
	} else {
		m.store = l.openClient(m.name)
	}

	ctx, stop := context.WithCancel(l.Context())
	m.Group, m.stop = l.open(m.store), stop
	settings.Addr = "http://" + m.name
	l.members[m.name] = m

	go func() {
		defer close(m.done)
		m.err = m.Run(ctx, settings, func(ctx context.Context, held *shards.Held) error {
			return l.record(ctx, m, held)
		})
	}()
	l.Cleanup(func() { <-m.done })
	return m
}

func (l *lab) record(ctx context.Context, m *member, held *shards.Held) error {
	r := &run{member: m.name, held: held, began: time.Now()}
	l.mu.Lock()
	l.runs[held.Shard()] = append(l.runs[held.Shard()], r)
	l.mu.Unlock()

	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		r.ended = time.Now()
	}()

	if l.work != nil {
		return l.work(ctx, m, held)
	}
	<-ctx.Done()
	return nil
}

// leave stops a member gracefully.
func (l *lab) leave(name string) {
	l.Helper()
	m := l.members[name]
	delete(l.members, name)
	m.stop()
	<-m.done
	l.check(m.err)
}

// history returns a copy of the runs.
func (l *lab) history() [][]run {
	l.mu.Lock()
	defer l.mu.Unlock()

	all := make([][]run, l.shards)
	for shard, runs := range l.runs {
		for _, r := range runs {
			all[shard] = append(all[shard], *r)
		}
	}
	return all
}

// countRunning returns the shards of each member, and whether each shard has one function that runs.
func (l *lab) countRunning() (counts map[string]int, isComplete bool) {
	counts, isComplete = map[string]int{}, true
	for _, runs := range l.history() {
		running := slices.DeleteFunc(runs, func(r run) bool { return !r.ended.IsZero() })
		isComplete = isComplete && len(running) == 1
		for _, r := range running {
			counts[r.member]++
		}
	}
	return counts, isComplete
}

func (l *lab) isBalanced() bool {
	counts, isComplete := l.countRunning()
	var shares []int
	total := 0
	for name := range l.members {
		shares = append(shares, counts[name])
		total += counts[name]
	}
	return isComplete && total == l.shards && slices.Max(shares)-slices.Min(shares) <= 1
}

// awaitBalance also waits until all members know of each other, and nothing is about to move.
func (l *lab) awaitBalance() {
	l.Helper()
	l.Until(fmt.Sprint("a balance among ", slices.Sorted(maps.Keys(l.members))), func() bool {
		held := 0 // without a tenure that a former plan has ended, whose function may still run
		for _, m := range l.members {
			s := m.Stats()
			if s.Members != len(l.members) || s.Moving+s.Unowned > 0 {
				return false
			}
			held += s.Local
		}
		return held == l.shards && l.isBalanced()
	})
}

// moves describes what a change of the members has done to the shards.
type moves struct {
	count      int           // of new runs
	longestGap time.Duration // from the end of a run to the start of the next
	overlaps   int           // runs that began before the previous one had ended
}

func (l *lab) observe(change func()) (m moves) {
	l.Helper()
	before := l.history()
	change()
	l.awaitBalance()

	for shard, runs := range l.history() {
		for i := max(len(before[shard]), 1); i < len(runs); i++ {
			m.count++
			m.longestGap = max(m.longestGap, runs[i].began.Sub(runs[i-1].ended))
			if runs[i-1].ended.IsZero() || runs[i].began.Before(runs[i-1].ended) {
				m.overlaps++
			}
		}
	}
	return m
}

func (l *lab) expectLost(s store, held *shards.Held) {
	l.Helper()
	_, err := s.Put(l.Context(), "/written", nil, raftstore.If(held.Fence()))
	if !errors.Is(err, raftstore.ErrLost) || !errors.Is(err, raftstore.ErrConflict) {
		l.Errorf("a write with the fence %d of shard %d gives %v; want ErrLost", held.Token(), held.Shard(), err)
	}
}
