package membership_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// A published message reaches every member once, despite lost and duplicated packets.
func TestPublish(t *testing.T) {
	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		simulate(t, seed, memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: 0.05, Duplicate: 0.05},
			func(c *cluster) {
				c.form(10, 3, 0, 5*time.Second)
				time.Sleep(5 * time.Second)
				var mu sync.Mutex
				got := map[string][]string{}

				var wg sync.WaitGroup
				ctx, cancel := context.WithCancel(c.t.Context())
				for _, n := range c.nodes {
					wg.Go(func() {
						for m, err := range n.Subscribe(ctx, "news") {
							if err != nil {
								if !errors.Is(err, context.Canceled) {
									t.Errorf("%s: %v", n.name, err)
								}
								return
							}
							mu.Lock()
							got[n.name] = append(got[n.name], fmt.Sprintf("%s %d %s", m.From, m.Seq, m.Data))
							mu.Unlock()
						}
					})
				}

				time.Sleep(time.Millisecond)
				var want []string
				for i := range 30 {
					from := c.nodes[i%3]
					data := fmt.Sprint("message ", i)
					err := errors.Join(from.Publish("news", []byte(data)), from.Publish("other", []byte("x")))
					if err != nil {
						t.Fatal(err)
					}
					want = append(want, fmt.Sprintf("%s %d %s", from.name, i/3*2+1, data))
					time.Sleep(20 * time.Millisecond)
				}

				time.Sleep(3 * time.Second)
				cancel()
				wg.Wait()
				slices.Sort(want)

				for _, n := range c.nodes {
					all := got[n.name]
					slices.Sort(all)
					if !slices.Equal(all, want) {
						t.Errorf("%s has %d messages, want %d: %q", n.name, len(all), len(want), all)
					}
				}

				err := c.nodes[0].Publish("news", make([]byte, membership.MaxMessage))
				if !errors.Is(err, membership.ErrTooLarge) {
					t.Error(err)
				}
			})
	})
}

// Publishing faster than gossip can deliver fails with ErrBehind, and queues stay bounded.
func TestPublishTooMuch(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		got, taken, refused := 0, 0, 0
		go func() {
			for _, err := range c.nodes[0].Subscribe(c.t.Context(), "x") {
				if err == nil {
					got++
				}
			}
		}()

		time.Sleep(time.Second)
		for range 20_000 {
			switch err := c.nodes[0].Publish("x", make([]byte, 700)); {
			case err == nil:
				taken++
			case errors.Is(err, membership.ErrBehind):
				refused++
			default:
				t.Fatal(err)
			}

			if taken > 900 { // a burst, then a steady rate
				time.Sleep(time.Millisecond)
			}
		}

		time.Sleep(time.Second)
		if taken < 1000 || taken > 3000 || refused == 0 || got != taken {
			t.Errorf("%d taken, %d refused; it has %d itself", taken, refused, got)
		}

		if err := c.nodes[0].Set(func(a *membership.Attributes) { a.Cordoned = true }); err != nil {
			t.Fatal(err)
		}

		c.within(time.Second, "a change meanwhile", c.converged)
	})
}

func TestSend(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		ctx, a, got := c.t.Context(), c.nodes[0], make(chan string)
		for _, n := range c.nodes {
			go func() {
				for msg, err := range n.Subscribe(ctx, "news") {
					if err == nil {
						got <- fmt.Sprint(msg.From, " to ", n.name, ": ", len(msg.Data))
					}
				}
			}()
		}

		synctest.Wait()
		large := make([]byte, 2<<20)
		for want, err := range map[error]error{
			membership.ErrNotUp:      a.Send(ctx, "nobody", "news", nil),
			membership.ErrUnanswered: a.Send(ctx, "n001", "other", nil),
			membership.ErrTooLarge:   a.Send(ctx, "n001", "news", large),
		} {
			if !errors.Is(err, want) {
				t.Errorf("%v, want %v", err, want)
			}
		}

		sent := 0
		for sent < 20 && a.Send(ctx, "n001", "news", large[:1<<20+sent]) == nil {
			sent++
		}

		if sent != 17 {
			t.Errorf("a stuck subscriber took %d MiB, want one and a backlog of 16", sent)
		}

		for i := range sent {
			if line := <-got; line != fmt.Sprint("n000 to n001: ", 1<<20+i) {
				t.Errorf("message %d: %s", i, line)
			}
		}

		c.must(a.Send(ctx, "n001", "news", nil))
		<-got
	})
}
