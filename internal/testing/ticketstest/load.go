package ticketstest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Queue is the queue that all callers of a load contend for.
const Queue = "trial"

// Call is a request that has ended.
type Call struct {
	Addr         string
	IsWrite      bool
	Began, Ended time.Time
	Number       int // if Err is nil
	Err          error
}

// Load takes and reads numbers, and records each call. Its methods are safe for concurrent use.
type Load struct {
	cancel   context.CancelFunc
	callers  sync.WaitGroup
	underWay sync.RWMutex // read-locked for the length of each call

	mu    sync.Mutex
	calls []Call
}

// StartLoad starts three callers for each address: a writer that connects for each request, a writer that keeps its
// connection, and a reader. Each waits for up to maxPause between its calls. The load ends with the test at the latest.
func StartLoad(t testing.TB, from Dialer, maxPause time.Duration, addrs ...string) *Load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &Load{cancel: cancel}
	t.Cleanup(l.Stop)

	kinds := []struct{ writes, keepAlive bool }{{writes: true}, {writes: true, keepAlive: true}, {keepAlive: true}}
	for _, addr := range addrs {
		for _, kind := range kinds {
			l.callers.Go(func() {
				client := newClient(from, addr, kind.keepAlive)
				defer client.http.CloseIdleConnections()

				for retry.Sleep(ctx, rand.N(maxPause)+1) {
					l.recordCall(t.Context(), client, kind.writes)
				}
			})
		}
	}

	return l
}

func (l *Load) recordCall(ctx context.Context, client *Client, isWrite bool) {
	l.underWay.RLock()
	defer l.underWay.RUnlock()

	send := client.Last
	if isWrite {
		send = client.Take
	}

	call := Call{Addr: client.addr, IsWrite: isWrite, Began: time.Now()}
	call.Number, call.Err = send(ctx, Queue)

	l.mu.Lock()
	defer l.mu.Unlock()
	call.Ended = time.Now()
	l.calls = append(l.calls, call)
}

// Stop lets the calls that are under way end.
func (l *Load) Stop() {
	l.cancel()
	l.callers.Wait()
}

// Calls returns the calls so far, in the order in which they have ended.
func (l *Load) Calls() []Call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clip(l.calls)
}

// SettledCalls is Calls once the calls that are under way have ended. No call begins meanwhile.
func (l *Load) SettledCalls() []Call {
	l.underWay.Lock()
	defer l.underWay.Unlock()
	return l.Calls()
}

// AwaitWrites waits until an address has acknowledged ten writes that begin from now on.
func (l *Load) AwaitWrites(t testing.TB, addr string) {
	t.Helper()

	began := time.Now()
	earlier := len(l.Calls())
	Await(t, "writes at "+addr, func() error {
		var latest Call
		acknowledged := 0
		for _, call := range l.Calls()[earlier:] {
			if call.Addr != addr || !call.IsWrite || call.Began.Before(began) {
				continue
			}

			latest = call
			if call.Err == nil {
				acknowledged++
			}
		}

		if acknowledged < 10 {
			return fmt.Errorf("%d are acknowledged, and the latest is %+v", acknowledged, latest)
		}
		return nil
	})
}

// CountWrites sorts the writes among the calls by their outcome.
func CountWrites(calls []Call) (acknowledged, failed int) {
	for _, call := range calls {
		if call.IsWrite && call.Err == nil {
			acknowledged++
		} else if call.IsWrite {
			failed++
		}
	}
	return acknowledged, failed
}
