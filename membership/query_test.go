package membership_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

// A query yields one result for each member that was up when it started, even if that member does not respond.
func TestQuery(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(6, 3, 0, 3*time.Second)
		for i, n := range c.nodes[:5] {
			n.Answer("sum", func(_ context.Context, from string, data []byte) ([]byte, error) {
				if i == 3 {
					return nil, errors.New("cannot add")
				}
				return []byte(fmt.Sprint(from, " ", len(data)+i)), nil
			})
		}

		ask := func(ctx context.Context, data []byte) map[string]string {
			all := map[string]string{}
			for r, err := range c.nodes[0].Query(ctx, "sum", data) {
				switch {
				case all[r.From] != "":
					t.Errorf("%s answers twice", r.From)
				case err == nil:
					all[r.From] = string(r.Data)
				case errors.Is(err, membership.ErrUnanswered):
					all[r.From] = "unanswered"
				default:
					all[r.From] = "no"
				}
			}

			return all
		}

		big := make([]byte, 500_000)
		want := map[string]string{
			nodeName(0): "n000 500000",
			nodeName(1): "n000 500001",
			nodeName(2): "n000 500002",
			nodeName(3): "unanswered",
			nodeName(4): "n000 500004",
			nodeName(5): "unanswered",
		}
		if got := ask(c.t.Context(), big); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("got %v, want %v", got, want)
		}

		c.net.Partition([]string{nodeName(1)})
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()

		began := time.Now()
		got := ask(ctx, nil)
		if got[nodeName(1)] != "no" || got[nodeName(2)] != "n000 2" || time.Since(began) > 1100*time.Millisecond {
			t.Errorf("with one cut off: %v after %v", got, time.Since(began))
		}

		c.net.Heal()
		for _, err := range c.nodes[0].Query(c.t.Context(), "sum", make([]byte, 2<<20)) {
			if !errors.Is(err, membership.ErrTooLarge) {
				t.Error(err)
			}
		}

		for _, err := range c.nodes[0].Query(c.t.Context(), strings.Repeat("t", 256), nil) {
			if !errors.Is(err, membership.ErrTooLarge) {
				t.Error(err)
			}
		}

		for range c.nodes[0].Query(c.t.Context(), "sum", nil) {
			break // must not leak
		}

		for _, n := range c.nodes { // within the query timeout
			n.Answer("slow", func(context.Context, string, []byte) ([]byte, error) {
				time.Sleep(8 * time.Second)
				return nil, nil
			})
		}

		for r, err := range c.nodes[0].Query(c.t.Context(), "slow", nil) {
			if err != nil {
				t.Errorf("%s takes its time: %v", r.From, err)
			}
		}

		stop := c.nodes[0].Answer("once", func(context.Context, string, []byte) ([]byte, error) { return nil, nil })
		stop()
		for r, err := range c.nodes[0].Query(c.t.Context(), "once", nil) {
			if err == nil {
				t.Errorf("%s answers what nobody does", r.From)
			}
		}
	})
}

// Close cancels queries in flight, including the member's own, and waits for its Handlers.
func TestCloseEndsQuery(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(2, 1, 0, 3*time.Second)
		a, ended := c.nodes[0], false
		for _, n := range c.nodes {
			n.Answer("slow", func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
				<-ctx.Done()
				if n == a {
					time.Sleep(time.Second)
					ended = true
				}
				return nil, ctx.Err()
			})
		}

		asked := make(chan error)
		go func() {
			var all error
			for _, err := range a.Query(context.Background(), "slow", nil) {
				all = errors.Join(all, err)
			}
			asked <- all
		}()

		time.Sleep(time.Second)
		began := time.Now()
		_ = a.Close()
		if !ended {
			t.Error("Close did not wait for a Handler")
		}

		if err := <-asked; err == nil || time.Since(began) > 2*time.Second {
			t.Errorf("the query ended %v after Close: %v", time.Since(began), err)
		}

		for r, err := range a.Query(context.Background(), "slow", nil) {
			if !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("%s, asked after Close: %v", r.From, err)
			}
		}
	})
}

// The bytes of requests and responses are those of the released version, so a cluster can be upgraded node by node.
func TestRequestWireFormat(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		a := c.open("a", "a", nil, func(cfg *membership.Config) { cfg.Attributes.Cordoned = true })
		a.Answer("t", func(_ context.Context, from string, data []byte) ([]byte, error) {
			return append([]byte(from), data...), nil
		})

		a.Answer("e", func(context.Context, string, []byte) ([]byte, error) { return nil, errors.New("no") })
		const fetch, request, revision = "\xc7\x01\x04test", "\xc7\x02\x04test", "\x00\x00\x00\x00\x00\x00\x00"

		wire := "\x12a~" + a.Self().Boot
		frame := func(s string) string { return string([]byte{0, 0, 0, byte(len(s))}) + s }
		for _, x := range []struct{ name, header, request, response string }{
			{"fetch", fetch, "\x01" + wire + revision + "\x01", "\x01" + wire + revision + "\x01" + `{"cordoned":true}`},
			{"fetch of a missing revision", fetch, "\x01" + wire + revision + "\x02", ""},
			{"query", request, "\x01" + wire + "\x01tdata", "\x00adata"},
			{"failed query", request, "\x01" + wire + "\x01e", "\x01no"},
			{"has revision", request, "\x02" + wire + revision + "\x01", "\x00"},
			{"key", request, "\x03" + wire + "\x03key", "\x01" + membership.ErrNoKeys.Error()},
			{"key without replay protection", fetch, "\x03" + wire + "\x03key", ""},
			{"proof", request, "\x04" + wire, "\x00"},
		} {
			conn, err := c.net.Host("client").DialContext(c.t.Context(), "tcp", c.addr("a"))
			if err != nil {
				c.t.Fatal(err)
			}
			defer conn.Close()

			if _, err := io.WriteString(conn, x.header+frame(x.request)); err != nil {
				c.t.Fatal(err)
			}
			if got, err := io.ReadAll(conn); string(got) != frame(x.response) {
				t.Errorf("%s: got %q, %v; want %q", x.name, got, err, frame(x.response))
			}
		}
	})
}

func TestQueryMembers(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		var asked atomic.Int32
		for _, n := range c.nodes {
			n.Answer("name", func(context.Context, string, []byte) ([]byte, error) {
				asked.Add(1)
				return []byte(n.name), nil
			})
		}

		var got []string
		for r, err := range c.nodes[0].QueryMembers(c.t.Context(), []string{"n002", "nobody", "n002"}, "name", nil) {
			got = append(got, fmt.Sprintf("%s %q %v", r.From, r.Data, errors.Is(err, membership.ErrNotUp)))
		}

		slices.Sort(got)
		if asked.Load() != 1 || !slices.Equal(got, []string{`n002 "n002" false`, `nobody "" true`}) {
			t.Errorf("%d were asked: %q", asked.Load(), got)
		}
	})
}
