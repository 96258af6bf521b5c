package dns

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// delayedResolver denies each name after its delay.
type delayedResolver time.Duration

func (d delayedResolver) Resolve(ctx context.Context, _ netip.AddrPort, request []byte) ([]byte, error) {
	select {
	case <-time.After(time.Duration(d)):
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	var q mdns.Msg
	if err := q.Unpack(request); err != nil {
		return nil, err
	}
	return new(mdns.Msg).SetRcode(&q, mdns.RcodeNameError).Pack()
}

// serveWithDelay serves webZone at once, and all other names after a delay.
func serveWithDelay(t *testing.T, n *memnet.Net, cfg Config, delay time.Duration) *Server {
	t.Helper()
	cfg.Routes = map[string]Source{"cluster.local": webZone(t), ".": Custom(delayedResolver(delay))}
	return serveInMemory(t, n, cfg)
}

// pipeline sends a query for each name without waiting. The IDs are the indexes.
func pipeline(t *testing.T, c *mdns.Conn, names ...string) {
	t.Helper()
	for i, name := range names {
		q := questionA(name)
		q.Id = uint16(i)
		mustSucceed(t, c.WriteMsg(q))
	}
}

func TestWaitingQueriesDelayNoOthersOverTCP(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		serveWithDelay(t, n, Config{TCPIdle: time.Second}, 3*time.Second)
		c, start := dialInMemory(t, n), time.Now()
		defer c.Close()

		pipeline(t, c, "a.test.", "b.test.", webName)
		for _, want := range []time.Duration{0, 3 * time.Second, 3 * time.Second} {
			m, err := c.ReadMsg()
			mustSucceed(t, err)
			if took := time.Since(start).Round(time.Second); took != want || (m.Id == 2) != (want == 0) {
				t.Errorf("reply %d came after %v", m.Id, took)
			}
		}

		mustSucceed(t, askOverConn(c)) // the connection was not idle meanwhile
		time.Sleep(2 * time.Second)
		if askOverConn(c) == nil {
			t.Error("the idle connection stays open")
		}
	})
}

// A long pipeline waits for room, and a connection that yields its slot first sends all that it owes.
func TestEachPipelinedQueryIsAnswered(t *testing.T) {
	for _, isCrowded := range []bool{false, true} {
		runInMemory(t, func(t *testing.T, n *memnet.Net) {
			srv := serveWithDelay(t, n, Config{MaxTCP: 1}, time.Second)
			c := dialInMemory(t, n)
			defer c.Close()
			synctest.Wait()

			want := 3 * maxOwedReplies
			if isCrowded {
				want = crowdedMaxAnswers
				defer dialInMemory(t, n).Close()
			}

			pipeline(t, c, slices.Repeat([]string{"a.test."}, want)...)
			seen := map[uint16]bool{}
			for range want {
				m, err := c.ReadMsg()
				synctest.Wait() // a query counts as waiting until just after its reply has made way for the next
				if err != nil || m.Rcode != mdns.RcodeNameError || seen[m.Id] || srv.waiting.Load() > maxOwedReplies+1 {
					t.Fatalf("after %d replies, with %d waiting: %v, %v", len(seen), srv.waiting.Load(), m, err)
				}
				seen[m.Id] = true
			}
		})
	}
}

func TestShutdownAnswersWaitingQueries(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		srv := serveWithDelay(t, n, Config{}, 500*time.Millisecond)
		var work sync.WaitGroup
		defer work.Wait()

		work.Go(func() { wantAnswer(t, n, "client", "before.test. A", "NXDOMAIN") })
		time.Sleep(100 * time.Millisecond)
		work.Go(func() {
			if err := srv.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
		})

		time.Sleep(100 * time.Millisecond)
		wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.1")
		wantAnswer(t, n, "client", "after.test. A", "SERVFAIL") // or steady traffic would keep the server open
	})
}

func TestShutdownWaitsNoLongerThanItsContext(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		srv := serveWithDelay(t, n, Config{}, time.Hour)
		askFrom(t, n, "client", questionA("a.test."))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := srv.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) || srv.Err() == nil {
			t.Errorf("Shutdown returns %v, and Err %v", err, srv.Err())
		}
	})
}
