package proposals

import (
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func newQueueWithSession(t *testing.T) *Queue {
	t.Helper()
	o := NewQueue()
	if _, _, ok := nextGroupOf(o, time.Now(), false); !ok {
		t.Fatal("no session is asked for")
	}
	_, nonce := o.Session()
	o.SessionOpened(nonce, 7)
	return o
}

func addOp(t *testing.T, o *Queue, op string) *Call {
	t.Helper()
	c := NewCall(append([]byte{byte(len(op))}, op...))
	if err := o.Add(c); err != nil {
		t.Fatal(err)
	}
	return c
}

func isDone(c *Call) bool {
	select {
	case <-c.Done():
		return true
	default:
		return false
	}
}

// Denied calls fail, and the rest of their group is sent again.
func TestDenied(t *testing.T) {
	o := newQueueWithSession(t)
	a, b, c := addOp(t, o, "a"), addOp(t, o, "b"), addOp(t, o, "c")
	seq, _, _ := nextGroupOf(o, time.Now(), false)
	no := errors.New("no")
	o.Denied(seq, map[int]error{1: no, 17: no})
	if !isDone(b) || isDone(a) || isDone(c) {
		t.Fatal("the wrong calls ended")
	}

	if _, err := b.Outcome(); !errors.Is(err, no) || errors.Is(err, ErrUnknownOutcome) {
		t.Error(err)
	}

	if o.Abandon(b) {
		t.Error("a call that was denied may still be applied")
	}

	seq, _, ok := nextGroupOf(o, time.Now(), false)
	if !ok {
		t.Fatal("the others are not sent again")
	}

	o.Applied(7, seq, [][]byte{[]byte("a"), []byte("c")}, make([]mvcc.Outcome, 2))
	if !isDone(a) || !isDone(c) {
		t.Error("the others did not end")
	}

	o.Denied(99, nil) // one that is not under way
}

// A group that another node forged in this node's session completes none of its calls.
func TestForged(t *testing.T) {
	for name, forged := range map[string][][]byte{
		"other":  {[]byte("x")},
		"fewer":  {},
		"more":   {[]byte("a"), []byte("b")},
		"a part": {[]byte("")},
	} {
		o := newQueueWithSession(t)
		a := addOp(t, o, "a")
		seq, _, _ := nextGroupOf(o, time.Now(), false)
		o.Applied(7, seq, forged, make([]mvcc.Outcome, len(forged)))
		if isDone(a) {
			t.Fatalf("%s: it was taken for this node's", name)
		}

		seq, _, ok := nextGroupOf(o, time.Now(), false)
		if !ok {
			t.Fatalf("%s: the call is not sent again", name)
		}

		o.Applied(7, seq+1e9, nil, nil)
		if id, _ := o.Session(); id != 0 || isDone(a) {
			t.Errorf("%s: a session that somebody else has used up goes on", name)
		}

		_, _, _ = nextGroupOf(o, time.Now(), false)
		_, nonce := o.Session()
		o.SessionOpened(nonce, 8)
		seq, _, _ = nextGroupOf(o, time.Now(), false)
		o.Applied(8, seq, [][]byte{[]byte("a")}, make([]mvcc.Outcome, 1))
		if !isDone(a) {
			t.Errorf("%s: the call did not end", name)
		}
	}
}

// Callers that give up while there is no leader leave nothing behind.
func TestAbandonedCalls(t *testing.T) {
	o := newQueueWithSession(t)
	for range 10_000 {
		if o.Abandon(addOp(t, o, "a")) {
			t.Fatal("nothing was handed over")
		}
	}

	waits := addOp(t, o, "b")
	if len(o.waiting) > 100 {
		t.Errorf("%d are queued", len(o.waiting))
	}

	for range 10_000 {
		o.Abandon(addOp(t, o, "a"))
	}

	seq, group, ok := nextGroupOf(o, time.Now(), false)
	if !ok || len(group) > 64 || len(o.waiting) != 0 {
		t.Fatalf("a group of %d bytes, %d are queued", len(group), len(o.waiting))
	}

	o.Applied(7, seq, [][]byte{[]byte("b")}, make([]mvcc.Outcome, 1))
	if !isDone(waits) {
		t.Error("the one that waited was lost")
	}
}
