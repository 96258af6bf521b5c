package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// withQuota has few heartbeats, since its tests last for minutes.
var withQuota = raftstoretest.Configure(func(cfg *raftstore.Config) {
	cfg.Quota, cfg.HeartbeatTimeout = 32<<10, 5*time.Second
})

// fillStore exceeds the quota by so much that no job or session frees enough.
func (c replicas) fillStore() {
	c.Until("the quota applies", func() bool { return c.Leader().Stats().Quota > 0 })
	must(c.Any().Put(c.t.Context(), "ballast", make([]byte, 64<<10)))
}

func (c replicas) wantKeys(prefix string, want int) {
	c.t.Helper()
	if got := must(c.Any().Count(c.t.Context(), raftstore.Range{Prefix: prefix})); got != want {
		c.t.Errorf("%d keys begin with %q, want %d", got, prefix, want)
	}
}

// startWorkers gives each replica its own memory, as a process has.
func (c replicas) startWorkers(perReplica int, handle jobFunc) {
	for _, store := range c.Stores() {
		local := &localClaims{until: map[string]time.Time{}}
		for range perReplica {
			c.run(store, (&queueWorker{store: store, handle: handle, local: local}).run)
		}
	}
}

type lineCounter struct{ atomic.Int64 }

func (c *lineCounter) Write(line []byte) (int, error) {
	c.Add(1)
	return len(line), nil
}

func countLogLines(t *testing.T) *lineCounter {
	lines, previous := new(lineCounter), log.Writer()
	log.SetOutput(lines)
	t.Cleanup(func() { log.SetOutput(previous) })
	return lines
}

// failBadJobs counts the runs by payload. Each takes a second.
func failBadJobs(runs *tally) jobFunc {
	return func(_ context.Context, _ string, payload []byte) error {
		runs.add(string(payload), 1)
		time.Sleep(time.Second)
		if strings.HasPrefix(string(payload), "bad") {
			return errors.New("this job always fails")
		}
		return nil
	}
}

func TestSessionsAndLimitsInAFullStore(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		ctx, store := t.Context(), c.Any()
		token := must(logIn(ctx, store, "ada"))
		for _, user := range []string{"at the limit", "at the limit", "below"} {
			must(allow(ctx, store, user, 2, time.Hour))
		}
		c.fillStore()
		time.Sleep(61 * time.Second)

		for user, want := range map[string]bool{"at the limit": false, "below": true, "new": true} {
			if got, err := allow(ctx, store, user, 2, time.Hour); got != want || err != nil {
				t.Errorf("allow(%q) = %v, %v", user, got, err)
			}
		}

		if _, err := logIn(ctx, store, "bob"); !errors.Is(err, raftstore.ErrQuota) {
			t.Errorf("a new login: %v", err)
		}
		if user, err := authenticate(ctx, store, token); user != "ada" || err != nil {
			t.Errorf("an existing session: %q, %v", user, err)
		}
		check(logOut(ctx, store, token))
		c.wantKeys("sessions/", 0)
	}, withQuota)
}

func TestCronJobLogsAFullStoreOnce(t *testing.T) {
	lines := countLogLines(t)
	withReplicas(t, func(t *testing.T, c replicas) {
		c.fillStore()
		var runs atomic.Int64
		c.run(c.Any(), func(ctx context.Context) {
			runEvery(ctx, c.Any(), "report", time.Second, func(time.Time) { runs.Add(1) })
		})

		time.Sleep(10 * time.Second)
		must(c.Any().Delete(t.Context(), "ballast"))
		time.Sleep(2 * time.Second)
		if lines.Load() != 1 || runs.Load() != 2 {
			t.Errorf("%d log lines and %d runs, want 1 and 2", lines.Load(), runs.Load())
		}
	}, withQuota)
}

func TestQueueGivesUpAndKeepsTheJob(t *testing.T) {
	scale.Gate(t)
	countLogLines(t)
	withReplicas(t, func(t *testing.T, c replicas) {
		var runs tally
		check(enqueue(t.Context(), c.Any(), []byte("bad")))
		c.startWorkers(2, failBadJobs(&runs))

		time.Sleep(visibilityTimeout)
		if got := runs.count("bad"); got != 1 {
			t.Errorf("%d runs within the visibility timeout", got)
		}

		time.Sleep(maxJobAttempts * visibilityTimeout)
		if got := runs.count("bad"); got != maxJobAttempts {
			t.Errorf("%d runs in all", got)
		}
		c.wantKeys("failed/", 1)
		c.wantKeys("", 1)
	}, withQuota)
}

// A pass over the bad jobs takes longer than the visibility timeout, and the store stays full throughout.
func TestFullQueueDrainsPastFailingJobs(t *testing.T) {
	scale.Gate(t)
	lines := countLogLines(t)
	withReplicas(t, func(t *testing.T, c replicas) {
		const bad = 40
		for i := range bad {
			check(enqueue(t.Context(), c.Any(), fmt.Append(nil, "bad", i)))
		}
		check(enqueue(t.Context(), c.Any(), []byte("good")))
		c.fillStore()

		var runs tally
		c.startWorkers(1, failBadJobs(&runs))
		time.Sleep(visibilityTimeout)
		if got := runs.count("bad0"); got != 3 {
			t.Errorf("%d runs within the visibility timeout, want one for each process", got)
		}
		time.Sleep(15 * time.Second)
		c.wantKeys("jobs/", bad)

		time.Sleep(4 * time.Minute)
		c.wantKeys("jobs/", bad)
		if got := lines.Load(); got > 3*5 {
			t.Errorf("three workers logged %d lines in five minutes", got)
		}

		must(c.Any().Delete(t.Context(), "ballast"))
		time.Sleep((maxJobAttempts + 2) * visibilityTimeout)
		c.wantKeys("failed/", bad)
		c.wantKeys("", bad)
	}, withQuota)
}

func TestFullQueueDrainsAfterAnOutageOfItsHandler(t *testing.T) {
	scale.Gate(t)
	countLogLines(t)
	withReplicas(t, func(t *testing.T, c replicas) {
		check(enqueue(t.Context(), c.Any(), nil))
		c.fillStore()

		repairedAt := time.Now().Add(2 * maxJobAttempts * visibilityTimeout)
		c.startWorkers(1, func(context.Context, string, []byte) error {
			if time.Now().Before(repairedAt) {
				return errors.New("the database is down")
			}
			return nil
		})

		time.Sleep(time.Until(repairedAt) + visibilityTimeout + time.Second)
		c.wantKeys("jobs/", 0)
		c.wantKeys("failed/", 0)
	}, withQuota)
}

func TestQueueDrainsWhileProducersKeepItFull(t *testing.T) {
	scale.Gate(t)
	countLogLines(t)
	withReplicas(t, func(t *testing.T, c replicas) {
		var runs tally
		var produced atomic.Int64
		c.run(c.Any(), func(ctx context.Context) {
			for ctx.Err() == nil {
				payload := fmt.Sprintf("%500d", produced.Load())
				if produced.Load()%20 == 5 {
					payload = "bad" + payload
				}
				if enqueue(ctx, c.Any(), []byte(payload)) == nil {
					produced.Add(1)
				} else {
					time.Sleep(200 * time.Millisecond)
				}
			}
		})
		c.startWorkers(2, failBadJobs(&runs))

		time.Sleep(2 * time.Minute)
		if produced.Load() < 150 {
			t.Fatalf("only %d jobs found space", produced.Load())
		}
		for i := range 100 {
			if i%20 != 5 && runs.count(fmt.Sprintf("%500d", i)) == 0 {
				t.Errorf("job %d has not run", i)
			}
		}
	}, withQuota)
}

func TestSlowJobKeepsItsClaimAndIsRecorded(t *testing.T) {
	scale.Gate(t)
	countLogLines(t)
	for isFull, want := range map[bool]int64{false: 1, true: 3} {
		withReplicas(t, func(t *testing.T, c replicas) {
			check(enqueue(t.Context(), c.Any(), nil))
			if isFull {
				c.fillStore()
			}

			var runs atomic.Int64
			c.startWorkers(2, func(ctx context.Context, _ string, _ []byte) error {
				runs.Add(1)
				time.Sleep(3 * visibilityTimeout)
				return ctx.Err()
			})

			time.Sleep(3*visibilityTimeout + time.Second)
			if got := runs.Load(); got != want {
				t.Errorf("full store: %v; %d runs, want %d", isFull, got, want)
			}
			c.wantKeys("jobs/", 0)
			c.wantKeys("claims/", 0)
		}, withQuota)
	}
}

func TestJobThatFinishesDuringAShutdownIsRecorded(t *testing.T) {
	withReplicas(t, func(t *testing.T, c replicas) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		check(enqueue(ctx, c.Any(), nil))

		work(ctx, c.Any(), func(context.Context, string, []byte) error {
			cancel()
			return nil
		})
		c.wantKeys("", 0)
	})
}

// TestQueueSpeed drains a backlog in virtual time, which a Benchmark cannot enter. A round trip and a sync take 1 ms.
func TestQueueSpeed(t *testing.T) {
	scale.Gate(t)
	const jobs = 1000

	for _, workers := range []int{3, 12, 48} {
		withReplicas(t, func(t *testing.T, c replicas) {
			for range jobs {
				check(enqueue(t.Context(), c.Leader(), make([]byte, 100)))
			}
			for _, from := range c.Names() {
				c.SlowDisk(from, time.Millisecond)
				for _, to := range c.Names() {
					c.Delay(from, to, time.Millisecond/2)
				}
			}

			began, leader := time.Now(), c.Leader()
			var runs atomic.Int64
			c.startWorkers(workers/3, func(context.Context, string, []byte) error {
				runs.Add(1)
				return nil
			})
			for leader.Stats().Keys > 0 {
				time.Sleep(5 * time.Millisecond)
			}

			rate := jobs / time.Since(began).Seconds()
			t.Logf("%d workers finish %.0f jobs a second", workers, rate)
			if runs.Load() != jobs || rate < 20*float64(workers) {
				t.Errorf("%d workers: %d runs of %d jobs, %.0f a second", workers, runs.Load(), jobs, rate)
			}
		})
	}
}
