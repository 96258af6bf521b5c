package proposals

import (
	"errors"
	"fmt"
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func TestMain(m *testing.M) { leak.Main(m) }

// Several nodes send calls through a log that loses, repeats, delays, reorders and rejects groups, and is sometimes
// replaced by a snapshot. A successful call was applied exactly once, a failed one never, and all calls complete once
// the faults end.
func TestExactlyOnce(t *testing.T) {
	told, unknowns, again := 0, 0, uint64(0)
	for seed := range scale.Seeds(t, 400) {
		rng := rand.New(rand.NewSource(int64(seed)))
		type node struct {
			out   *Queue
			calls map[string]*Call
			left  map[string]bool // may still be applied?
			gone  map[string]bool
		}

		nodes := make([]*node, 1+rng.Intn(3))
		for i := range nodes {
			nodes[i] = &node{NewQueue(), map[string]*Call{}, map[string]bool{}, map[string]bool{}}
		}

		state := mvcc.New()
		var wire [][]byte
		index, made := uint64(0), 0
		now := time.Now()

		apply := func(b []byte) {
			index++
			skip := rng.Intn(40) == 0 // this node sees a snapshot instead
			err := mvcc.DecodeEntry(append(mvcc.AppendEntry(nil, mvcc.EntryVersion), b...), mvcc.EntryVersion,
				func(g mvcc.Group) error {
					outs := make([]mvcc.Outcome, len(g.Ops))
					id, err := state.ApplyGroup(index, 1, g, func(i int, o mvcc.Outcome) { outs[i] = o })
					for _, n := range nodes {
						session, nonce := n.out.Session()
						last, known := state.LastSequence(session)
						switch {
						case g.Session == 0 && g.Seq == nonce && !skip:
							n.out.SessionOpened(nonce, id)
						case g.Session != session || session == 0:
						case skip:
							n.out.SnapshotRestored(last, known)
						case id != 0:
							n.out.Applied(session, g.Seq, g.Ops, outs)
						case !known:
							n.out.SessionExpired(session)
						}
					}

					return err
				})

			if err != nil {
				t.Fatal(err)
			}

			state.SetApplied(index, 1)
			if rng.Intn(100) == 0 { // so many other nodes that the state forgets these
				for range 1100 {
					if _, err := state.ApplyGroup(index, 1, mvcc.Group{}, nil); err != nil {
						t.Fatal(err)
					}
				}
			}
		}

		send := func(n *node, kind bool) {
			for {
				seq, b, ok := nextGroupOf(n.out, now, false)
				if !ok {
					return
				}

				switch {
				case kind:
					apply(b)
				case rng.Intn(6) == 0:
					n.out.Rejected(seq)
				case rng.Intn(4) == 0: // lost
				default:
					wire = append(wire, b)
					if rng.Intn(5) == 0 {
						wire = append(wire, b)
					}
				}
			}
		}

		for range 300 {
			now = now.Add(100 * time.Millisecond)
			n := nodes[rng.Intn(len(nodes))]
			switch rng.Intn(8) {
			case 0, 1:
				key := fmt.Sprint("k", made)
				made++
				c := NewCall(mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: key}}}))
				if err := n.out.Add(c); err != nil {
					t.Fatal(err)
				}
				n.calls[key] = c
			case 2, 3:
				send(n, false)
			case 4:
				if len(wire) > 0 {
					i := rng.Intn(len(wire))
					b := wire[i]
					wire = append(wire[:i:i], wire[i+1:]...)
					apply(b)
				}
			case 5:
				n.out.Probe()
			case 6:
				n.out.ProbeIfOverdue(now, time.Second)
			case 7:
				for key, c := range n.calls {
					select {
					case <-c.Done():
					default:
						if !n.gone[key] && rng.Intn(10) == 0 {
							n.gone[key] = true
							n.left[key] = n.out.Abandon(c)
						}
					}
					break
				}
			}
		}

		for range 20 { // no more faults
			now = now.Add(time.Minute)
			for _, n := range nodes {
				n.out.Probe()
				send(n, true)
			}
		}

		for _, b := range wire { // deliver the delayed messages
			apply(b)
		}

		view := state.View()
		for i, n := range nodes {
			for key, c := range n.calls {
				v := view.Get(key, view.Rev)
				if v.Exists() && v.Count() != 1 {
					t.Fatalf("seed %d: %s was applied %d times", seed, key, v.Count())
				}

				if n.gone[key] {
					if v.Exists() && !n.left[key] {
						t.Errorf("seed %d node %d: %s was applied after its caller was told that it would not be",
							seed, i, key)
					}
					continue
				}

				select {
				case <-c.Done():
				default:
					t.Fatalf("seed %d node %d: %s has no outcome", seed, i, key)
				}

				out, err := c.Outcome()
				switch {
				case errors.Is(err, ErrUnknownOutcome):
					unknowns++
				case err != nil:
					t.Error(err)
				case v.Mod() != out.Rev || !v.Exists():
					t.Errorf("seed %d node %d: %s was acknowledged at %d and is %+v", seed, i, key, out.Rev, v)
				default:
					told++
				}
			}

			_, r, _ := n.out.Stats()
			again += r
		}
	}

	t.Logf("%d acknowledged, %d unknown, %d sent again", told, unknowns, again)
	if told == 0 || unknowns == 0 || again == 0 || unknowns > told/5 {
		t.Error("the test does not test")
	}
}

// openSession opens a session.
func openSession(t *testing.T, o *Queue) {
	t.Helper()
	if seq, _, ok := nextGroupOf(o, time.Now(), false); seq != 0 || !ok {
		t.Fatal("no session is asked for")
	}
	_, nonce := o.Session()
	o.SessionOpened(nonce, 1)
}

func TestClose(t *testing.T) {
	o := NewQueue()
	inFlight, queued := NewCall(mvcc.EncodeBeginTerm()), NewCall(mvcc.EncodeBeginTerm())
	openSession(t, o)
	if err := o.Add(inFlight); err != nil {
		t.Fatal(err)
	}
	if _, _, ok := nextGroupOf(o, time.Now(), false); !ok {
		t.Fatal("nothing to send")
	}

	if err := o.Add(queued); err != nil {
		t.Fatal(err)
	}

	end := errors.New("end")
	o.Close(end)
	<-inFlight.Done()
	<-queued.Done()
	if _, err := inFlight.Outcome(); !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, end) {
		t.Error(err)
	}
	if _, err := queued.Outcome(); !errors.Is(err, end) || errors.Is(err, ErrUnknownOutcome) {
		t.Error(err)
	}

	if err := o.Add(NewCall(nil)); !errors.Is(err, end) {
		t.Error(err)
	}
}
