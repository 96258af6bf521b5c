package guard

import (
	"context"
	"net/http"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Replica knows for how long the server's replica may still decide on credentials and roles. Knowing a leader is not
// enough for that: the replica has to prove that it has the majority's writes. A Replica is safe for concurrent use.
type Replica struct {
	// Sync returns nil once the replica has all writes that were acknowledged before the call.
	Sync func(context.Context) error
	// Grace is how long one such proof lasts.
	Grace time.Duration
	// Opened is when the server has started.
	Opened time.Time

	mu     sync.Mutex
	proven time.Time // when the last Sync that succeeded began
}

const (
	// proofTimeout is how long a request waits for a new proof if the last one has run out.
	proofTimeout = time.Second
	// startTimeout is for how long after the server's start requests wait for a proof, which may need an election.
	startTimeout = 30 * time.Second
)

var errCutOff = &apierrors.StatusError{ErrStatus: metav1.Status{
	Status:  metav1.StatusFailure,
	Code:    http.StatusServiceUnavailable,
	Reason:  metav1.StatusReasonServiceUnavailable,
	Message: "this server is cut off: it reaches no majority of the cluster's servers, and so accepts no logins",
	Details: &metav1.StatusDetails{RetryAfterSeconds: 1},
}}

// KeepProven renews the proof four times in each Grace, until ctx ends.
func (r *Replica) KeepProven(ctx context.Context) error {
	for {
		pause := r.Grace / 4
		if r.prove(ctx, pause) != nil {
			pause = min(pause, proofTimeout)
		}
		if !retry.Sleep(ctx, pause) {
			return nil
		}
	}
}

func (r *Replica) prove(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	began := time.Now()
	if err := r.Sync(retry.HideDeadline(ctx)); err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if began.After(r.proven) {
		r.proven = began
	}

	return nil
}

// timeLeft also asks the wall clock, which goes on while a machine sleeps.
func (r *Replica) timeLeft() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Grace - max(time.Since(r.proven), time.Since(r.proven.Round(0)))
}

// check returns nil if the replica may decide, and otherwise errCutOff.
func (r *Replica) check(ctx context.Context) error {
	if r.timeLeft() > 0 {
		return nil
	}

	timeout := max(proofTimeout, time.Until(r.Opened.Add(startTimeout)))
	if r.prove(ctx, timeout) == nil {
		return nil
	}
	return errCutOff
}
