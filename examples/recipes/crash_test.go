package recipes_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// replicas is a cluster of three, in which a crash also stops the application's goroutines.
type replicas struct {
	*raftstoretest.Cluster
	t *testing.T
}

func withReplicas(t *testing.T, test func(*testing.T, replicas), opts ...raftstoretest.Option) {
	synctest.Test(t, func(t *testing.T) { test(t, replicas{raftstoretest.New(t, 3, opts...), t}) })
}

// run calls f in the background, and cancels it when the store or the test stops.
func (c replicas) run(store *raftstore.Store, f func(context.Context)) {
	ctx, cancel := context.WithCancel(c.t.Context())
	go func() {
		<-store.Done()
		cancel()
	}()

	var task sync.WaitGroup
	task.Go(func() { f(ctx) })
	c.t.Cleanup(task.Wait)
}

func (c replicas) crashLeader() (name string) {
	name = c.Leader().Stats().Name
	c.Crash(name)
	return name
}

func (c replicas) transportOf(host string) http.RoundTripper {
	return &http.Transport{DialContext: c.Network(host).DialContext, DisableKeepAlives: true}
}

func (c replicas) wantResponse(addr string, status int, body string) {
	c.t.Helper()
	browser := http.Client{Transport: c.transportOf("browser"), Timeout: time.Minute}
	response := must(browser.Post("http://"+addr, "", nil))
	defer response.Body.Close()

	got := string(must(io.ReadAll(response.Body)))
	if response.StatusCode != status || got != body {
		c.t.Errorf("%s responds %d %q, want %d %q", addr, response.StatusCode, got, status, body)
	}
}

// tally counts events by name.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(name string, n int) int {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[name] += n
	return t.counts[name]
}

func (t *tally) count(name string) int { return t.add(name, 0) }

func TestSessionsSurviveACrash(t *testing.T) {
	fewHeartbeats := raftstoretest.Configure(func(c *raftstore.Config) { c.HeartbeatTimeout = 10 * time.Second })

	withReplicas(t, func(t *testing.T, c replicas) {
		ctx, tokens := t.Context(), map[string]string{}
		wantSession := func(user string, want error) {
			t.Helper()
			for _, store := range c.Stores() {
				got, err := authenticate(ctx, store, tokens[user])
				if !errors.Is(err, want) || err == nil && got != user {
					t.Errorf("the session of %s: %q, %v; want %v", user, got, err, want)
				}
			}
		}

		for _, user := range []string{"active", "idle", "gone"} {
			tokens[user] = must(logIn(ctx, c.Leader(), user))
		}
		expiry := time.Now().Add(sessionTTL)

		time.Sleep(time.Minute)
		check(logOut(ctx, c.Leader(), tokens["gone"]))
		c.Restart(c.crashLeader())
		wantSession("gone", raftstore.ErrNotFound)

		time.Sleep(time.Until(expiry) - time.Second)
		wantSession("active", nil)

		time.Sleep(2 * time.Second)
		wantSession("idle", raftstore.ErrNotFound)
		wantSession("active", nil)
	}, fewHeartbeats)
}

func TestRateLimitHoldsThroughACrash(t *testing.T) {
	const limit, window = 50, 10 * time.Second

	withReplicas(t, func(t *testing.T, c replicas) {
		var allowed, unknown atomic.Int64
		for _, store := range c.Stores() {
			c.run(store, func(ctx context.Context) {
				for ctx.Err() == nil {
					ok, err := allow(ctx, store, "ada", limit, window)
					if ok {
						allowed.Add(1)
						continue
					}
					if errors.Is(err, raftstore.ErrUnknownOutcome) {
						unknown.Add(1)
					}
					time.Sleep(100 * time.Millisecond)
				}
			})
		}

		for began := time.Now(); allowed.Load() < limit/2 && time.Since(began) < window; {
			time.Sleep(100 * time.Microsecond)
		}
		c.crashLeader()

		time.Sleep(window - time.Second)
		if got := allowed.Swap(0); got > limit || got < limit-unknown.Load() {
			t.Errorf("the first window allowed %d requests, with %d unknown; want %d", got, unknown.Load(), limit)
		}

		time.Sleep(2 * time.Second)
		if got := allowed.Load(); got != limit {
			t.Errorf("the second window allowed %d requests, want %d", got, limit)
		}
	})
}

func TestQueueRedeliversAfterACrash(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		ctx, leader := t.Context(), c.Leader()
		check(enqueue(ctx, leader, []byte("interrupted")))

		claimed := make(chan string)
		c.run(leader, func(ctx context.Context) {
			work(ctx, leader, func(ctx context.Context, id string, _ []byte) error {
				claimed <- id
				<-ctx.Done()
				return ctx.Err()
			})
		})
		interruptedID := <-claimed

		var byID, byPayload tally
		handle := func(_ context.Context, id string, payload []byte) error {
			byID.add(id, 1)
			if byPayload.add(string(payload), 1) == 1 && string(payload) == "fails once" {
				return errors.New("the first attempt fails")
			}
			time.Sleep(100 * time.Millisecond)
			return nil
		}

		want := map[string]int{"interrupted": 1, "fails once": 2}
		check(enqueue(ctx, leader, []byte("fails once")))
		for i := range 30 {
			want[fmt.Sprint(i)] = 1
			check(enqueue(ctx, leader, fmt.Append(nil, i)))
		}

		for _, store := range c.Stores() {
			if store != leader {
				c.run(store, func(ctx context.Context) { work(ctx, store, handle) })
			}
		}
		c.Until("some jobs are done", func() bool { return byPayload.count("10") > 0 })
		c.crashLeader()

		time.Sleep(visibilityTimeout - 5*time.Second)
		if byID.count(interruptedID) != 0 {
			t.Error("a job was redelivered before its timeout")
		}

		time.Sleep(10 * time.Second)
		if byID.count(interruptedID) != 1 {
			t.Error("the interrupted job was not redelivered with its ID")
		}
		for payload, n := range want {
			if got := byPayload.count(payload); got != n {
				t.Errorf("the survivors got job %q %d times, want %d", payload, got, n)
			}
		}
		if left := must(c.Any().Count(ctx, raftstore.Range{})); left != 0 {
			t.Errorf("%d keys are left", left)
		}
	})
}

func TestCronJobRunsOncePerSlotThroughACrash(t *testing.T) {
	const period = 5 * time.Second

	withReplicas(t, func(t *testing.T, c replicas) {
		first := time.Now().Truncate(period).Add(period)
		var runs tally
		for _, store := range c.Stores() {
			c.run(store, func(ctx context.Context) {
				runEvery(ctx, store, "report", period, func(slot time.Time) { runs.add(slot.String(), 1) })
			})
		}

		// The third slot begins without a leader.
		time.Sleep(time.Until(first) + 2*period - time.Microsecond)
		c.crashLeader()
		time.Sleep(3 * period)

		for i := range time.Duration(5) {
			if got := runs.count(first.Add(i * period).String()); got != 1 {
				t.Errorf("slot %d ran %d times", i, got)
			}
		}

		// A replica with a late clock takes the first slot for the current one.
		if err := claimSlot(t.Context(), c.Any(), "report", first, period); !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("claiming a past slot again: %v", err)
		}
		c.wantKeys("cron/", 1)
	})
}

func TestCronSlotIsClaimedOnceWhateverTheOrder(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		now := time.Now()
		for _, step := range []struct{ slot, claims int }{{1, 1}, {1, 0}, {3, 1}, {2, 1}, {1, 0}, {3, 0}} {
			slot := now.Add(time.Duration(step.slot) * time.Minute)
			results := make(chan error)
			for _, store := range c.Stores() {
				go func() { results <- claimSlot(t.Context(), store, "report", slot, time.Minute) }()
			}

			claims := 0
			for range c.Stores() {
				if err := <-results; err == nil {
					claims++
				} else if !errors.Is(err, raftstore.ErrConflict) {
					t.Errorf("slot %d: %v", step.slot, err)
				}
			}
			if claims != step.claims {
				t.Errorf("slot %d was claimed %d times, want %d", step.slot, claims, step.claims)
			}
		}
		c.wantKeys("cron/", 1)
	})
}

func TestCronSlotsAreIndependentOfAClockThatWasAhead(t *testing.T) {
	for _, period := range []time.Duration{time.Second, 7 * time.Second, 24 * time.Hour, 365 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			store, first := raftstoretest.New(t, 1).Any(), time.Now().Truncate(period)
			claim := func(slot time.Duration) error {
				return claimSlot(t.Context(), store, "report", first.Add(slot*period), period)
			}

			check(claim(5))
			check(claim(200))
			for slot := range time.Duration(12) {
				if err := claim(slot); errors.Is(err, raftstore.ErrConflict) != (slot == 5) {
					t.Errorf("slot %d of %v: %v", slot, period, err)
				}
			}
		})
	}
}

func TestCronClaimsLastADayInFewKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rarelyWakes := raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HeartbeatTimeout = 10 * time.Second })
		store, ctx := raftstoretest.New(t, 1, rarelyWakes).Any(), t.Context()
		const step = 997 * time.Second // which reaches each key that a claim of every slot would

		for start := time.Now(); time.Since(start) < 27*time.Hour; time.Sleep(step) {
			check(claimSlot(ctx, store, "report", time.Now(), time.Second))
			if keys := must(store.Count(ctx, raftstore.Range{Prefix: "cron/"})); keys > 90 {
				t.Fatalf("%d keys after %v", keys, time.Since(start))
			}

			late := time.Now().Add(-min(time.Since(start), 24*time.Hour).Truncate(step))
			if err := claimSlot(ctx, store, "report", late, time.Second); !errors.Is(err, raftstore.ErrConflict) {
				t.Fatalf("claiming the slot of %v ago again: %v", time.Since(late), err)
			}
		}
	})
}

func TestForwardingFollowsTheLeaderThroughACrash(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		addrOf := func(name string) string {
			host, _, _ := strings.Cut(c.Addr(name), ":")
			return host + ":80"
		}
		listen := func(name string) *leaderHandler {
			h := &leaderHandler{store: c.Node(name), transport: c.transportOf(name)}
			h.serve = func(w http.ResponseWriter, r *http.Request, held *raftstore.Held) {
				fmt.Fprint(w, name, " ", must(h.store.Add(r.Context(), "orders", 1, raftstore.If(held.Fence()))))
			}
			go http.Serve(must(c.Network(name).Listen(t.Context(), "tcp", addrOf(name))), h)
			return h
		}

		handlers := map[string]*leaderHandler{}
		for _, name := range c.Names() {
			handlers[name] = listen(name)
		}
		c.wantResponse(addrOf("n0"), http.StatusServiceUnavailable, "no leader; try again\n")

		// The election names a replica that does not know that it leads.
		unaware := must(c.Any().Campaign(t.Context(), "leaders/http", []byte(addrOf("n1"))))
		c.wantResponse(addrOf("n0"), http.StatusServiceUnavailable, "no leader; try again\n")
		check(unaware.Release(t.Context()))

		first, second := c.Leader().Stats().Name, c.Follower().Stats().Name
		for _, name := range []string{first, second} {
			c.run(c.Node(name), func(ctx context.Context) { handlers[name].campaign(ctx, addrOf(name)) })
			time.Sleep(time.Second)
		}
		for i, name := range c.Names() {
			c.wantResponse(addrOf(name), http.StatusOK, fmt.Sprint(first, " ", 1+i))
		}

		c.Crash(first)
		lines := countLogLines(t)
		c.wantResponse(addrOf(second), http.StatusBadGateway, "")
		if lines.Load() > 0 {
			t.Error("each request is logged while the leader is down")
		}

		time.Sleep(8 * time.Second)
		for i, store := range c.Stores() {
			c.wantResponse(addrOf(store.Stats().Name), http.StatusOK, fmt.Sprint(second, " ", 4+i))
		}
	})
}

func TestSharedPortServesThroughACrash(t *testing.T) {
	secret := rand.Text() + rand.Text()
	web := map[string]net.Listener{}
	onOnePort := raftstoretest.Configure(func(c *raftstore.Config) {
		port := must(c.Network.Listen(context.Background(), "tcp", c.Listen))
		web[c.Name], c.Network = sharePort(port, c.Network)
		c.TLS = must(raftstore.SecretTLS(c.Name, secret))
	})

	withReplicas(t, func(t *testing.T, c replicas) {
		for i, name := range c.Names() {
			store := c.Node(name)
			go http.Serve(web[name], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprint(w, must(store.Add(r.Context(), "visits", 1)))
			}))

			silent := must(c.Network("browser").DialContext(t.Context(), "tcp", c.Addr(name)))
			defer silent.Close()
			c.wantResponse(c.Addr(name), http.StatusOK, fmt.Sprint(1+i))
		}

		c.crashLeader()
		for i, store := range c.Stores() {
			name := store.Stats().Name
			c.wantResponse(c.Addr(name), http.StatusOK, fmt.Sprint(4+i))
			web[name].Close()
		}

		// The check opens new connections, which the stores must accept after HTTP has shut down.
		if quorum := must(c.Leader().CheckQuorum(t.Context())); quorum.HealthyVoters() != 2 {
			t.Errorf("the quorum is %+v, want two healthy voters", quorum)
		}
	}, onOnePort)
}

func TestQueueDrainsAtTheQuota(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		store := c.Any()
		for !errors.Is(enqueue(t.Context(), store, make([]byte, 10_000)), raftstore.ErrQuota) {
			time.Sleep(10 * time.Millisecond)
		}

		discard := func(context.Context, string, []byte) error { return nil }
		c.run(store, func(ctx context.Context) { work(ctx, store, discard) })
		c.Until("the queue is empty", func() bool { return store.Stats().Keys == 0 })
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = 100_000 }))
}
