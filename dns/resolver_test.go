package dns

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// misbehavingResolver picks its behavior by the first label of the query name.
type misbehavingResolver struct{}

func (misbehavingResolver) Resolve(ctx context.Context, client netip.AddrPort, request []byte) ([]byte, error) {
	var q mdns.Msg
	if err := q.Unpack(request); err != nil || !client.IsValid() {
		return nil, errors.New("no question")
	}

	m := new(mdns.Msg).SetReply(&q)
	m.Authoritative = true
	m.Answer = []mdns.RR{
		&mdns.A{
			Hdr: mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET},
			A:   client.Addr().AsSlice(),
		},
	}

	m.SetEdns0(4096, false)
	switch how, _, _ := strings.Cut(q.Question[0].Name, "."); how {
	case "late", "stubborn":
		<-ctx.Done()
		if how == "stubborn" {
			time.Sleep(time.Second)
		}
		return nil, ctx.Err()
	case "other":
		m.Question[0].Name = "good.test."
	case "question":
		m.Response = false
	case "garbage":
		return []byte("garbage"), nil
	}

	return m.Pack()
}

// Whatever a custom resolver does, each client gets one timely answer to its own question.
func TestCustom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		srv := serveInMemory(t, n, Config{
			Routes: map[string]Source{"test.": Custom(misbehavingResolver{}), "cluster.local.": webZone(t)},
		})

		for name, rcode := range map[string]int{
			"GOOD":     mdns.RcodeSuccess,
			"other":    mdns.RcodeServerFailure,
			"question": mdns.RcodeServerFailure,
			"garbage":  mdns.RcodeServerFailure,
		} {
			m := askFrom(t, n, "client", questionA(name+".test."))
			if m == nil || m.Rcode != rcode || m.Question[0].Name != name+".test." || len(m.Extra) > 0 ||
				m.RecursionAvailable == m.Authoritative || m.Authoritative != (rcode == 0) ||
				rcode == 0 && m.Answer[0].(*mdns.A).A.String() != n.Host("client").Addr().String() {
				t.Errorf("%s: %v", name, m)
			}
		}

		client := netip.MustParseAddrPort("192.0.2.1:53")
		ask := func(ctx context.Context, name string) (*mdns.Msg, error) {
			request, err := questionA(name).Pack()
			if err != nil {
				t.Fatal(err)
			}
			reply, err := srv.Resolve(ctx, client, request)
			m := new(mdns.Msg)
			return m, errors.Join(err, m.Unpack(reply))
		}

		from := time.Now()
		ended := make(chan error, maxCustomCalls)
		for range maxCustomCalls {
			go func() {
				m, err := ask(t.Context(), "late.test.")
				if err == nil && m.Rcode != mdns.RcodeServerFailure {
					err = errors.New(m.String())
				}
				ended <- err
			}()
		}

		synctest.Wait()
		m, err := ask(t.Context(), "good.test.")
		if err != nil || m.Rcode != mdns.RcodeServerFailure || time.Since(from) > 0 {
			t.Errorf("one too many: %v %v", m, err)
		}

		if m, err := ask(t.Context(), webName); err != nil || len(m.Answer) != 1 || time.Since(from) > 0 {
			t.Errorf("others are held up: %v %v", m, err)
		}

		for range maxCustomCalls {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}

		if took := time.Since(from); took != customTimeout {
			t.Errorf("they took %v", took)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if _, err := ask(ctx, "late.test."); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		if _, err := srv.Resolve(t.Context(), client, []byte("x")); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Error(err)
		}

		go func() { ended <- func() error { _, err := ask(t.Context(), "stubborn.test."); return err }() }()
		synctest.Wait()
		go srv.Close()
		synctest.Wait()
		if reply, err := srv.Resolve(t.Context(), client,
			make([]byte, headerLen)); !errors.Is(err, clusterparts.ErrClosed) || srv.Err() != nil {
			t.Errorf("while it closes: %x %v", reply, err)
		}

		srv.Close()
		if err := <-ended; !errors.Is(err, clusterparts.ErrClosed) {
			t.Error(err)
		}
		if _, err := ask(t.Context(), webName); !errors.Is(err, clusterparts.ErrClosed) {
			t.Error(err)
		}
	})
}

func TestAnAnsweredCustomCallDoesNotCountAgainstTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		source := Custom(misbehavingResolver{}).(*customSource)
		srv := serveInMemory(t, n, Config{Routes: map[string]Source{"test.": source}})
		defer srv.Close()

		running := make(chan int)
		q := question{name: []byte("\x04good\x04test\x00"), qtype: mdns.TypeA}
		source.resolveAsync(srv, q, func([]byte) { running <- len(source.calls) })
		if got := <-running; got != 0 {
			t.Errorf("%d calls count at the time of the reply", got)
		}
	})
}
