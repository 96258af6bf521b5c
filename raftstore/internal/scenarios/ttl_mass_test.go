package scenarios

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// massExpiry lets many keys expire together, and measures what that does to other callers.
type massExpiry struct {
	ttlCluster
	keys int
	skew time.Duration // of all clocks

	took, slowestRead, slowestWrite time.Duration
	takeover                        time.Duration // from the crash of a lock's holder
}

const massLockTTL = 2 * time.Second

func TestManyKeysExpireTogether(t *testing.T) {
	scale.Gate(t)
	testMassExpiry(t, 80_000, 100*time.Millisecond)
}

func TestMillionKeysExpireTogether(t *testing.T) {
	scale.Nightly(t)

	tenths := min(scale.N(1), 10) // the race detector runs at scale 1, where a million would take too long
	testMassExpiry(t, tenths*100_000, 100*time.Millisecond/time.Duration(tenths))
}

// In virtual time only the disks make the expiry last. BenchmarkMillionKeysExpireTogether shows the cost in CPU.
func testMassExpiry(t *testing.T, keys int, sync time.Duration) {
	withTTLCluster(t, 3, func(c ttlCluster) {
		m := &massExpiry{ttlCluster: c, keys: keys}
		m.fill("session/a")
		first := c.Leader().Stats().Memory

		for _, name := range c.Names() {
			c.SlowDisk(name, sync)
		}
		mustSucceed(c.t, <-m.abandonLock(c.Follower()))
		usual := m.takeover

		m.expire()
		c.t.Logf("took %v; read %v, write %v, takeover %v (usually %v)",
			m.took, m.slowestRead, m.slowestWrite, m.takeover, usual)

		// Each step may wait for the entries that are under way, but not for the backlog.
		if m.slowestRead > 5*sync || m.slowestWrite > 8*sync || m.takeover > usual+heartbeat/2+8*sync {
			c.t.Error("other callers were delayed")
		}
		if m.took < m.takeover {
			c.t.Error("the takeover came only after the expiry")
		}

		mustSucceed(c.t, c.Leader().Compact(c.ctx, c.Leader().Revision()))
		m.fill("session/b")
		second := c.Leader().Stats().Memory
		c.t.Logf("%d bytes for the first keys, and %d after as many others", first, second)
		if second > first*3/2 { // without reuse it would almost triple
			c.t.Error("the memory was not reused")
		}
	})
}

func BenchmarkMillionKeysExpireTogether(b *testing.B) {
	c := raftstoretest.New(b, 3, raftstoretest.OnDisk())
	m := &massExpiry{ttlCluster: ttlCluster{c, b, b.Context()}, keys: 1_000_000}
	for b.Loop() {
		m.fill("session/")
		m.expire()
	}

	b.ReportMetric(m.took.Seconds(), "s/expiry")
	b.ReportMetric(m.slowestRead.Seconds(), "s/slowest-read")
	b.ReportMetric(m.slowestWrite.Seconds(), "s/slowest-write")
	b.ReportMetric(m.takeover.Seconds(), "s/takeover")
}

func (m *massExpiry) fill(prefix string) {
	puts, value := make([]raftstore.Op, 2000), make([]byte, 16)
	for first := 0; first < m.keys; first += len(puts) {
		for i := range puts {
			key := fmt.Sprintf("%s%08x", prefix, uint32(first+i)*2654435761) // unique, and in no order
			puts[i] = raftstore.Op{Kind: raftstore.PutKey, Key: key, Value: value, TTL: time.Hour}
		}
		_, err := m.Leader().Txn(m.ctx, raftstore.Txn{Then: puts})
		mustSucceed(m.t, err)
	}
}

func (m *massExpiry) expire() {
	leader, follower := m.Leader(), m.Follower()
	term := leader.Stats().Term
	m.put(follower, "other", 24*time.Hour)

	kept, err := follower.Lock(m.ctx, "kept", raftstore.HoldTTL(massLockTTL))
	mustSucceed(m.t, err)
	takenOver := m.abandonLock(follower)

	// All keys become due in one instant. The read makes the leader look at the clocks.
	m.skew += 2 * time.Hour
	for _, name := range m.Names() {
		m.SkewClock(name, m.skew)
	}
	began := time.Now()
	for follower.Stats().Expiring > 1 {
		m.useOtherKeys(follower)
		time.Sleep(10 * time.Millisecond)
	}
	m.took = time.Since(began)

	mustSucceed(m.t, <-takenOver)
	mustSucceed(m.t, kept.Err())
	mustSucceed(m.t, kept.Release(m.ctx))
	if m.Leader().Stats().Term != term {
		m.t.Error("there was an election")
	}
}

// abandonLock makes s wait for a lock whose holder never renews its lease.
func (m *massExpiry) abandonLock(s *raftstore.Store) <-chan error {
	const lease = 7
	_, err := s.GrantLease(m.ctx, lease, massLockTTL)
	mustSucceed(m.t, err)
	granted := time.Now()

	_, err = s.Put(m.ctx, fmt.Sprintf("abandoned/%016x", lease), nil, raftstore.OnLease(lease))
	mustSucceed(m.t, err)

	done := make(chan error, 1)
	go func() {
		held, err := s.Lock(m.ctx, "abandoned")
		m.takeover = time.Since(granted)
		if err == nil {
			err = held.Release(m.ctx)
		}
		done <- err
	}()
	return done
}

func (m *massExpiry) useOtherKeys(s *raftstore.Store) {
	began := time.Now()
	m.wantGet(s, "other", nil)
	for _, err := range s.Range(m.ctx, raftstore.Range{From: "other", Limit: 1}) { // ends before the due keys
		mustSucceed(m.t, err)
	}
	m.slowestRead = max(m.slowestRead, time.Since(began))

	began = time.Now()
	_, err := s.Add(m.ctx, "other", 1)
	mustSucceed(m.t, err)
	m.slowestWrite = max(m.slowestWrite, time.Since(began))
}
