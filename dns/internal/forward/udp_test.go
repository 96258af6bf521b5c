package forward

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// An upstream ignores the payload size and sets no TC.
func TestOversizedUDPReply(t *testing.T) {
	m := new(mdns.Msg)
	for i := range 400 {
		m.Answer = append(m.Answer, replyTo(m, 0, fmt.Sprintf("long.test. 60 A 10.0.%d.%d", i>>8, i&255)).Answer...)
	}

	for name, arrives := range map[string]int{"whole": 1 << 16, "cut on the way": 512, "fragments lost": 0} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){func(q query) {
				r := replyTo(q.Msg, mdns.RcodeSuccess)
				r.Answer = m.Answer
				if b := pack(r); q.tcp {
					q.send(b)
				} else if arrives > 0 {
					q.send(b[:min(len(b), arrives)])
				}
			}}, func(w *testbed) {
				r := w.resolve("long.test.", mdns.TypeA)
				if len(r.Answer) != 400 || r.Truncated || arrives > 0 && r.took >= retryDelay {
					w.Errorf("%d addresses after %v", len(r.Answer), r.took)
				}
			})
		})
	}
}

// renumberedNetwork is a host whose first socket has a source address that is gone.
type renumberedNetwork struct {
	clusterparts.Network
	dials atomic.Int32
}

func (n *renumberedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if n.dials.Add(1) == 1 {
		c = unroutableConn{c}
	}
	return c, err
}

type unroutableConn struct{ net.Conn }

func (unroutableConn) Write([]byte) (int, error) { return 0, syscall.ENETUNREACH }

func TestSourceAddressChanges(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		f, err := New(Config{
			Upstreams: []netip.AddrPort{w.ups[0].addr},
			Sockets:   1,
			Network:   &renumberedNetwork{Network: w.net.Host("client")},
		})
		if err != nil {
			w.Fatal(err)
		}
		defer f.Close()

		w.f = f
		w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeSuccess, addr)
	})
}
