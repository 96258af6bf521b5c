package proposals

import (
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// sender plays a node's send loop, which acts only when Ready is signaled.
type sender struct {
	*Queue
	t            *testing.T
	remoteLeader bool
}

func (s sender) addCalls(n int) (calls []*Call) {
	s.t.Helper()
	for range n {
		c := NewCall([]byte{1, 'x'})
		if err := s.AddAwaited(c); err != nil {
			s.t.Fatal(err)
		}
		calls = append(calls, c)
	}
	return calls
}

func (s sender) addCallOfSize(bytes int) {
	s.t.Helper()
	if err := s.AddAwaited(NewCall(make([]byte, bytes))); err != nil {
		s.t.Fatal(err)
	}
}

// expectGroup checks the number of calls that are sent now.
func (s sender) expectGroup(want int, when string) {
	s.t.Helper()
	before := s.callsInFlight()
	select {
	case <-s.Ready():
		if !s.IsGathering(s.remoteLeader) {
			nextGroupOf(s.Queue, time.Now(), s.remoteLeader)
		}
	default:
	}

	if got := s.callsInFlight() - before; got != want {
		s.t.Fatalf("%s: %d calls are sent, want %d", when, got, want)
	}
}

func (s sender) applyOldestGroup() {
	var ops [][]byte
	for _, c := range s.inFlight[0].calls {
		ops = append(ops, c.op[1:])
	}
	s.Applied(s.session, s.inFlight[0].seq, ops, make([]mvcc.Outcome, len(ops)))
}

func TestGroupWaitsForWokenCallers(t *testing.T) {
	s := sender{Queue: newQueueWithSession(t), t: t}
	first := s.addCalls(3)
	s.expectGroup(3, "when idle")
	s.addCalls(1)
	s.expectGroup(0, "behind a group in flight")

	s.Abandon(first[0])
	s.EndWait(first[0])
	s.applyOldestGroup()
	s.EndWait(first[1])
	s.addCalls(1)
	s.expectGroup(0, "before the last caller has run")

	s.EndWait(first[2])
	s.expectGroup(2, "after the last caller has run")
}

func TestCallWithoutCallerHoldsNothingBack(t *testing.T) {
	s := sender{Queue: newQueueWithSession(t), t: t}
	addOp(t, s.Queue, "a")
	s.expectGroup(1, "when idle")
	s.addCalls(1)
	s.applyOldestGroup()
	s.expectGroup(1, "after the first group")
}

func TestSecondGroupInFlight(t *testing.T) {
	start := func() sender {
		s := sender{Queue: newQueueWithSession(t), t: t}
		s.addCalls(1)
		s.expectGroup(1, "when idle")
		return s
	}

	s := start()
	s.addCallOfSize(MaxGroupBytes / 2)
	s.expectGroup(0, "half a group")
	s.addCallOfSize(MaxGroupBytes / 2)
	s.expectGroup(2, "a full group")

	s = start()
	s.addCallOfSize(MaxGroupBytes)
	s.expectGroup(1, "a large call")

	s = start()
	s.remoteLeader = true
	s.addCalls(1)
	s.expectGroup(1, "on a follower")

	s = start()
	s.Probe()
	if s.IsGathering(false) {
		t.Error("a probe is held back")
	}
}

func TestRefuseAwaited(t *testing.T) {
	s := sender{Queue: newQueueWithSession(t), t: t}
	sent := s.addCalls(1)[0]
	s.expectGroup(1, "when idle")
	queued, own := s.addCalls(1)[0], addOp(t, s.Queue, "a")

	full := errors.New("full")
	s.RefuseAwaited(full)
	if err := s.AddAwaited(NewCall(nil)); !errors.Is(err, full) || !isDone(sent) || !isDone(queued) || isDone(own) {
		t.Fatalf("the wrong calls ended; a new one gets %v", err)
	}

	s.AdmitAwaited()
	s.applyOldestGroup()
	if _, err := sent.Outcome(); !errors.Is(err, full) || !errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("the call in flight: %v", err)
	}
	if _, err := queued.Outcome(); !errors.Is(err, full) || errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("the queued call: %v", err)
	}

	s.EndWait(sent)
	s.EndWait(queued)
	s.addCalls(1)
	s.expectGroup(2, "afterwards, without the refused call")
}

func TestOwnCallWaitsForNoCaller(t *testing.T) {
	s := sender{Queue: newQueueWithSession(t), t: t}
	s.addCalls(2)
	s.expectGroup(2, "when idle")
	s.applyOldestGroup()
	s.addCalls(1)
	s.expectGroup(0, "before the callers have run")

	if err := s.Add(NewCall([]byte{1, 'x'})); err != nil {
		t.Fatal(err)
	}
	s.expectGroup(2, "with a call of the store's own")

	s.addCalls(1)
	s.expectGroup(0, "after that call")
}

func TestRejectedProbeIsRepeated(t *testing.T) {
	s := sender{Queue: newQueueWithSession(t), t: t}
	s.addCalls(1)
	s.expectGroup(1, "when idle")

	s.Probe()
	probe, _, _ := nextGroupOf(s.Queue, time.Now(), false)
	s.Rejected(probe)

	if again, _, ok := nextGroupOf(s.Queue, time.Now(), false); !ok || again <= probe {
		t.Errorf("after probe %d comes group %d, %v", probe, again, ok)
	}
}
