//go:build unix

package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// lockTTL is the minimum TTL: six heartbeat timeouts.
const lockTTL = 1200 * time.Millisecond

// runLockCommand runs "lock", which returns a token, or an operation on the lock whose token is c.Value: "fenced"
// writes the token, "lost" waits for the loss, and "release" releases it.
func runLockCommand(ctx context.Context, s *raftstore.Store, c command, held *sync.Map) (int, error) {
	if c.Op == "lock" {
		h, err := s.Lock(ctx, c.Key, raftstore.HoldTTL(lockTTL))
		if err != nil {
			return 0, err
		}
		held.Store(int(h.Token()), h)
		return int(h.Token()), nil
	}

	v, _ := held.Load(c.Value)
	h, ok := v.(*raftstore.Held)
	switch {
	case !ok:
		return 0, errors.New("no such hold")
	case c.Op == "fenced": // no check that the lock is still held: the process is unaware that it was suspended
		_, err := s.Put(ctx, c.Key, fmt.Append(nil, c.Value), raftstore.If(h.Fence()))
		return 0, err
	case c.Op == "lost":
		select {
		case <-h.Done():
			if err := h.Err(); !errors.Is(err, raftstore.ErrLost) {
				return 0, fmt.Errorf("it ended with %w", err)
			}
			return 0, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	case c.Op == "release":
		return 0, h.Release(ctx)
	}

	return 0, errors.New("unknown command")
}

// TestStoppedHolder suspends a lock holder for longer than the TTL and makes it write as soon as it resumes, while it
// may still believe that it holds the lock. The fence must reject the write, and the process must learn of the loss.
func TestStoppedHolder(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	c := startProcessCluster(t)
	must := func(n *nodeProcess, cmd command) int {
		t.Helper()
		cmd.For = 30 * time.Second
		r := n.send(cmd)
		if r.Outcome != "" {
			t.Fatalf("%s of %s by %s: %s %s", cmd.Op, cmd.Key, n.cfg.Name, r.Outcome, r.Text)
		}
		return r.Value
	}

	// A busy machine can let the short lease expire between the two commands; that is retried.
	lockAndWrite := func(n *nodeProcess) (token int) {
		t.Helper()
		for end := time.Now().Add(time.Minute); ; {
			r := n.send(command{Op: "lock", Key: "lock", For: 30 * time.Second})
			token = r.Value
			if r.Outcome == "" {
				r = n.send(command{Op: "fenced", Key: "guarded", Value: token, For: 30 * time.Second})
			}
			if r.Outcome == "" {
				return token
			}

			if time.Now().After(end) {
				t.Fatalf("%s cannot write under the lock: %s %s", n.cfg.Name, r.Outcome, r.Text)
			}
		}
	}

	for round := range scale.N(3) { // a unit costs about 2.5 s
		victim, other := c.nodes[round%3], c.nodes[(round+1)%3]
		first := lockAndWrite(victim)
		if err := victim.signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}

		second := lockAndWrite(other)
		if second <= first {
			t.Errorf("token %d after %d", second, first)
		}

		late := make(chan reply, 4)
		for range cap(late) {
			go func() {
				late <- victim.send(command{Op: "fenced", Key: "guarded", Value: first, For: 30 * time.Second})
			}()
		}

		timer := time.NewTimer(5 * time.Millisecond) // for the commands to be written
		<-timer.C
		if err := victim.signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}

		for range cap(late) {
			if r := <-late; r.Outcome == "" {
				t.Errorf("round %d: one that was stopped has written after the next holder", round)
			}
		}

		if got := must(other, command{Op: "get", Key: "guarded"}); got != second {
			t.Errorf("round %d: %d is written, by %d that holds", round, got, second)
		}

		must(victim, command{Op: "lost", Value: first})
		must(other, command{Op: "release", Value: second})
	}

	c.checkHashesEqual()
}
