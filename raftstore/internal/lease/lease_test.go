package lease

import (
	"errors"
	"fmt"
	"math"
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func TestMain(m *testing.M) { leak.Main(m) }

// sim simulates a cluster with an instantly applied log, drifting clocks, and leader changes with proposals in flight.
type sim struct {
	t     *testing.T
	rng   *rand.Rand
	seed  int
	at    time.Duration // true time
	state *mvcc.State
	index uint64
	term  uint64
	nodes []*simNode
	owner map[int64]*simNode // of each lease that was granted, by ID
}

type simNode struct {
	s        *sim
	rate     float64
	began    time.Time
	renewer  Renewer
	lead     *Leader
	term     uint64   // the term in which it believes it is the leader
	proposed []func() // not in the log yet
}

const spare = 250 * time.Millisecond

func newSim(t *testing.T, seed, nodes int) *sim {
	s := &sim{
		t:     t,
		seed:  seed,
		rng:   rand.New(rand.NewSource(int64(seed))),
		state: mvcc.New(),
		owner: map[int64]*simNode{},
	}
	if id, err := s.state.ApplyGroup(1, 1, mvcc.Group{Seq: 1}, nil); id != 1 || err != nil {
		t.Fatal(id, err)
	}

	view := func() *mvcc.View { return s.state.View() }
	for i := range nodes {
		s.nodes = append(s.nodes, &simNode{
			s:     s,
			rate:  1 + float64(s.rng.Intn(9)-4)/1e4,
			began: time.Unix(int64(i)*1e6, 0),
			lead:  NewLeader(view, spare),
		})
	}

	s.elect(s.nodes[0])
	return s
}

func (n *simNode) now() time.Time { return n.began.Add(time.Duration(float64(n.s.at) * n.rate)) }

func (s *sim) apply(op []byte) mvcc.Outcome {
	s.t.Helper()
	s.index++

	var out mvcc.Outcome
	entry := append(mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), 1, s.index, 1), op...)
	err := mvcc.DecodeEntry(entry, mvcc.EntryVersion, func(g mvcc.Group) error {
		_, err := s.state.ApplyGroup(s.index, s.term, g, func(_ int, o mvcc.Outcome) { out = o })
		return err
	})

	if err != nil {
		s.t.Fatal(err)
	}

	ids := s.state.TakeTouchedLeases()
	for _, n := range s.nodes {
		n.lead.Touch(ids, false)
	}

	return out
}

func (s *sim) elect(n *simNode) {
	s.term++
	s.apply(mvcc.EncodeBeginTerm())
	n.term = s.term
	n.tick()
}

func (s *sim) leader() *simNode {
	for _, n := range s.nodes {
		if n.term == s.term {
			return n
		}
	}
	return nil
}

// tick runs the leader's periodic work. Its proposals reach the log later.
func (n *simNode) tick() {
	w := n.lead.Tick(n.term, n.now())
	term := n.term
	if len(w.Expired) > 0 {
		n.proposed = append(n.proposed, func() { n.s.apply(mvcc.EncodeExpire(term, w.Expired)) })
	}

	if len(w.Checkpoints) > 0 {
		n.proposed = append(n.proposed, func() {
			n.s.apply(mvcc.EncodeCheckpoint(term, w.Checkpoints))
			n.lead.CheckpointDone(n.term, n.now(), w)
		})
	}
}

func (n *simNode) commit() {
	ops := n.proposed
	n.proposed = nil
	for _, f := range ops {
		f()
	}
}

func (s *sim) grant(n *simNode, id int64, ttl time.Duration) bool {
	from := n.now()
	s.pass(100 * time.Millisecond)
	if out := s.apply(mvcc.EncodeGrant(id, uint64(ttl), "n")); out.Status != mvcc.OK {
		return false
	}
	s.owner[id] = n
	return n.renewer.Add(id, ttl, from, id)
}

func (s *sim) pass(budget time.Duration) { s.at += time.Duration(s.rng.Int63n(int64(budget))) }

// check verifies that no holder considers an expired lease valid.
func (s *sim) check() {
	s.t.Helper()
	v := s.state.View()
	for _, n := range s.nodes {
		n.renewer.TakeExpired(n.now())
		for id, o := range n.renewer.leases {
			if _, ok := v.Lease(id); !ok {
				s.t.Fatalf("seed %d: lease %d of %v has ended at %v, and its holder does not know",
					s.seed, id, o.ttl, s.at)
			}
		}
	}
}

// renewLeases sends a holder's due keep-alives. The response arrives later or never.
func (s *sim) renewLeases(n *simNode) {
	sent := n.now()
	requests := n.renewer.DueRenewals(sent, time.Second)
	s.pass(200 * time.Millisecond)

	l := s.leader() // confirmed from here on
	if len(requests) == 0 || l == nil || s.rng.Intn(4) == 0 {
		return
	}

	term := l.term
	if s.rng.Intn(8) == 0 { // deposed between the confirmation and the answer
		s.elect(s.nodes[s.rng.Intn(len(s.nodes))])
		s.pass(10 * time.Second)
	}

	lost := s.rng.Intn(8) == 0
	l.lead.Respond(l.term, l.now(), &Batch{Term: term, Requests: requests, Reply: func(responses []Response, ok bool) {
		if ok && !lost {
			n.renewer.HandleResponses(sent, requests, responses)
		}
	}})
}

var errNone = errors.New("none")

func (s *sim) left(id int64) (time.Duration, error) {
	l := s.leader()
	left, err := time.Duration(0), errNone
	l.lead.Respond(l.term, l.now(), &Batch{
		Term:     l.term,
		Requests: []Request{{ID: id, ReadOnly: true}},
		Reply: func(a []Response, ok bool) {
			if ok && a[0].TTL > 0 {
				left, err = a[0].Left, nil
			}
		},
	})

	return left, err
}

// TestNeverEarly checks that no lease expires while its holder considers it valid, and that all expire without
// renewals.
func TestNeverEarly(t *testing.T) {
	ends, marks := 0, 0
	for seed := range scale.Seeds(t, 400) { // a unit costs about 2 ms
		s := newSim(t, int(seed), 3)
		ttls := []time.Duration{3 * time.Second, 30 * time.Second, 10 * time.Minute, 2 * time.Hour}
		step := []time.Duration{time.Second, 20 * time.Second, 4 * time.Minute}[s.rng.Intn(3)]
		for range 400 {
			n := s.nodes[s.rng.Intn(len(s.nodes))]
			switch k := s.rng.Intn(20); {
			case k < 2:
				s.grant(n, int64(1+s.rng.Intn(6)), ttls[s.rng.Intn(len(ttls))])
			case k < 3:
				if id := int64(1 + s.rng.Intn(6)); s.owner[id] != nil {
					s.owner[id].renewer.Remove(id) // the holder abandons it first
					s.apply(mvcc.EncodeRevoke(id, ""))
				}
			case k < 5:
				s.elect(n) // the old leader does not notice
			case k < 10:
				s.renewLeases(n)
			case k < 13:
				n.tick()
			case k < 17:
				before := s.state.View().LeaseCount()
				n.commit()
				ends += before - s.state.View().LeaseCount()
			default:
				s.pass(step)
			}

			s.check()
			s.state.View().Leases(func(l mvcc.Lease) bool {
				if l.Left > 0 {
					marks++
				}
				return true
			})
		}

		// From here on the leader is stable and no lease is renewed.
		s.elect(s.nodes[0])
		for range 40 {
			s.at += 4 * time.Minute
			s.nodes[0].tick()
			s.nodes[0].commit()
			s.check()
		}

		if c := s.state.View().LeaseCount(); c != 0 {
			t.Fatalf("seed %d: %d leases never end", seed, c)
		}
	}

	if ends == 0 || marks == 0 {
		t.Errorf("%d leases ended, %d times one had a checkpoint", ends, marks)
	}
}

// Leader changes do not extend a long lease forever (etcd #9888).
func TestCheckpointsEndLongLeases(t *testing.T) {
	s := newSim(t, 1, 3)
	const ttl = time.Hour
	s.grant(s.nodes[1], 1, ttl)

	for i := 0; s.state.View().LeaseCount() > 0; i++ {
		s.elect(s.nodes[i%3])
		for range 7 * 60 { // a leader lasts 7 minutes
			s.at += time.Second
			s.leader().tick()
			s.leader().commit()
		}

		if s.at > 2*ttl {
			left, err := s.left(1)
			t.Fatalf("after %v the lease still lives, %v are left (%v)", s.at, left, err)
		}
	}

	if s.at < ttl {
		t.Errorf("it ended after %v", s.at)
	}
}

// A renewal restores the full TTL of a checkpointed lease, also under a later leader.
func TestRenewAfterCheckpoint(t *testing.T) {
	s := newSim(t, 1, 2)
	s.grant(s.nodes[1], 1, time.Hour)
	for range 50 {
		s.at += time.Minute
		s.leader().tick()
		s.leader().commit()
	}

	if left, err := s.left(1); err != nil || left < 9*time.Minute || left > 11*time.Minute {
		t.Fatal(left, err)
	}
	if l, _ := s.state.View().Lease(1); l.Left < 5*time.Minute || l.Left > 16*time.Minute {
		t.Fatalf("the log says %v", l.Left)
	}

	var got []Response
	l := s.leader()

	q := &Batch{Term: s.term, Requests: []Request{{ID: 1}, {ID: 2}}, Reply: func(a []Response, ok bool) { got = a }}
	if !l.lead.Respond(s.term, l.now(), q) || got != nil {
		t.Fatal("it was answered before the log said so")
	}

	l.tick()
	if got != nil {
		t.Fatal("it was answered before the log said so")
	}

	l.commit()
	if len(got) != 2 || got[0] != (Response{time.Hour, time.Hour}) || got[1] != (Response{}) {
		t.Fatal(got)
	}

	s.elect(s.nodes[1])
	if left, err := s.left(1); err != nil || left < 59*time.Minute {
		t.Fatal(left, err)
	}
}

// A checkpoint in flight does not undo a concurrent renewal.
func TestRenewDuringCheckpoint(t *testing.T) {
	s := newSim(t, 1, 2)
	s.grant(s.nodes[1], 1, time.Hour)
	l := s.leader()
	l.tick()
	s.at += 30 * time.Minute
	l.tick() // proposes that half an hour is left

	answered := false
	q := &Batch{
		Term:     s.term,
		Requests: []Request{{ID: 1}},
		Reply:    func(a []Response, ok bool) { answered = ok && a[0].Left == time.Hour },
	}
	for l.lead.Respond(s.term, l.now(), q); !answered; l.tick() {
		l.commit()
	}

	l.commit()
	s.elect(s.nodes[1])
	if left, err := s.left(1); err != nil || left < 59*time.Minute {
		t.Fatal(left, err)
	}
}

// TestAnswersOnlyAsLeader checks that only the leader of a batch's term answers it.
func TestAnswersOnlyAsLeader(t *testing.T) {
	s := newSim(t, 1, 2)
	s.grant(s.nodes[1], 1, time.Hour)

	no := 0
	q := func(term uint64) *Batch {
		return &Batch{Term: term, Requests: []Request{{ID: 1}}, Reply: func(a []Response, ok bool) {
			if ok {
				t.Error("it answered")
			}
			no++
		}}
	}

	l := s.nodes[0]
	l.lead.Respond(0, l.now(), q(s.term))               // no longer the leader
	l.lead.Respond(s.term+1, l.now(), q(s.term))        // not in that term
	l.lead.Respond(s.term+1, l.now(), q(s.term+1))      // its clock is from an earlier term
	s.nodes[1].lead.Respond(s.term, l.now(), q(s.term)) // it has no clock

	// A renewal that waits for a checkpoint is answered when leadership is lost.
	for range 10 {
		s.at += time.Minute
		l.tick()
		l.commit()
	}

	l.lead.Respond(s.term, l.now(), q(s.term))
	l.lead.Tick(0, l.now())
	if no != 5 {
		t.Errorf("%d of 5 were told", no)
	}
}

// TestRestoredState checks that the leases of a state that replaces another get their full TTL.
func TestRestoredState(t *testing.T) {
	s := newSim(t, 1, 1)
	l := s.leader()
	s.grant(l, 1, 10*time.Second)
	s.grant(l, 2, 10*time.Second)
	l.tick()
	other := newSim(t, 1, 1)
	other.grant(other.leader(), 2, 10*time.Second) // another lease of that ID and serial number
	other.grant(other.leader(), 3, 10*time.Second)
	s.at += 8 * time.Second
	s.state = other.state
	l.lead.Touch(nil, true)
	s.at += 5 * time.Second
	l.tick()
	if _, err := s.left(1); err == nil {
		t.Error("a lease of the old state is known")
	}

	for _, id := range []int64{2, 3} {
		if left, err := s.left(id); err != nil || left < 9*time.Second {
			t.Errorf("lease %d: %v left, %v", id, left, err)
		}
	}

	if len(l.proposed) > 0 {
		t.Error("something is to end")
	}

	s.at += 11 * time.Second
	l.tick()
	if len(l.proposed) != 1 {
		t.Error("nothing is to end")
	}
}

// Leases with many keys expire in small batches; one with very many keys expires alone.
func TestFewKeysAtATime(t *testing.T) {
	s := newSim(t, 1, 1)
	keys := []int{maxKeysPerEntry / 2, maxKeysPerEntry / 2, 1, 2 * maxKeysPerEntry, 1, 1}
	for i, n := range keys {
		id := int64(i + 1)
		s.apply(mvcc.EncodeGrant(id, uint64(time.Duration(i+3)*time.Second), "n"))
		for k := 0; k < n; k += 512 {
			var tx mvcc.Txn
			for j := k; j < min(n, k+512); j++ {
				tx.Then = append(tx.Then, mvcc.Op{Kind: mvcc.PutKey, Key: fmt.Sprint(i, ".", j), Lease: id})
			}
			s.apply(mvcc.EncodeTxn(&tx))
		}
	}

	s.nodes[0].tick()
	s.at += time.Minute
	for i, want := range []int{4, 3, 2, 0} { // leases that are left
		s.nodes[0].tick()
		s.nodes[0].commit()
		if n := s.state.View().LeaseCount(); n != want {
			t.Errorf("after %d entries %d leases are left, want %d", i+1, n, want)
		}
	}

	if n := s.state.View().Keys; n != 0 {
		t.Errorf("%d keys are left", n)
	}
}

func TestCallsAreBatched(t *testing.T) {
	var c callBatcher
	a, b := c.Add(Request{ID: 1}), c.Add(Request{ID: 2, ReadOnly: true})

	requests, answered := c.Next()
	if len(requests) != 2 || requests[1] != (Request{2, true}) {
		t.Fatal(requests)
	}

	if requests, _ := c.Next(); requests != nil {
		t.Fatal(requests)
	}

	third := c.Add(Request{ID: 3})
	requests, failed := c.Next()
	if len(requests) != 1 {
		t.Fatal(requests)
	}

	last := c.Add(Request{ID: 4})
	if requests, _ := c.Next(); requests != nil {
		t.Fatal("a third is under way")
	}

	answered([]Response{{1, 1}, {2, 2}}, nil)
	<-a.Done()
	<-b.Done()
	if got, err := b.Result(); got != (Response{2, 2}) || err != nil {
		t.Error(got, err)
	}

	failed(nil, errNone)
	<-third.Done()
	if _, err := third.Result(); !errors.Is(err, errNone) {
		t.Error(err)
	}
	if requests, _ := c.Next(); len(requests) != 1 || requests[0].ID != 4 {
		t.Error(requests)
	}

	select {
	case <-last.Done():
		t.Error("nobody asked")
	default:
	}
}

func FuzzWire(f *testing.F) {
	f.Add(AppendRequests(nil, []Request{{1, false}, {-1, true}}))
	f.Add(AppendResponses(nil, []Response{{0, 0}, {time.Hour, time.Minute}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if requests, err := DecodeRequests(b); err == nil {
			retry, err := DecodeRequests(AppendRequests(nil, requests))
			if err != nil || len(retry) != len(requests) {
				t.Fatal(retry, err)
			}
		}

		for n := range 3 {
			if responses, err := DecodeResponses(b, n); err == nil && len(responses) != n {
				t.Fatal(responses)
			}
		}
	})
}

// BenchmarkPromotion measures a leader change, whose cost should be linear in the number of leases.
func BenchmarkPromotion(b *testing.B) {
	leases := func(yield func(mvcc.Lease) bool) {
		for i := range int64(100_000) {
			if !yield(mvcc.Lease{ID: i, Serial: uint64(i), TTL: time.Duration(i%1000) * time.Second}) {
				return
			}
		}
	}

	for b.Loop() {
		NewClock(1, spare, time.Unix(0, 0), 100_000, leases)
	}
}

// TestManyDueAtOnce checks that a large number of renewals is split into messages of acceptable size, and that none is
// starved.
func TestManyDueAtOnce(t *testing.T) {
	var b Renewer
	now := time.Now()
	const n = 3*MaxRenewalsPerMessage + 1
	for i := range int64(n) {
		b.Add(math.MaxInt64-i, time.Minute, now, 0)
	}

	now = now.Add(30 * time.Second)
	asked := map[int64]bool{}
	for range 4 {
		requests := b.DueRenewals(now, 10*time.Second)
		responses := make([]Response, len(requests))
		for i, a := range requests {
			asked[a.ID] = true
			responses[i] = Response{math.MaxInt64, math.MaxInt64}
		}

		if size := max(len(AppendRequests(nil, requests)), len(AppendResponses(nil, responses))); size > 2<<20 {
			t.Errorf("%d bytes", size)
		}

		now = now.Add(time.Second)
	}

	if len(asked) != n {
		t.Errorf("%d of %d leases were asked for", len(asked), n)
	}
}
