// Package adapter connects a [dns.Server] with github.com/miekg/dns in both directions, so that existing handlers and
// servers can be reused.
package adapter

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"github.com/clusterparts/clusterparts/dns"
	mdns "github.com/miekg/dns"
)

// Source returns a source whose queries are answered by h. The ResponseWriter accepts one message per request, and its
// connection cannot be closed or hijacked.
func Source(h mdns.Handler) dns.Source { return dns.Custom(handlerResolver{h}) }

type handlerResolver struct{ h mdns.Handler }

func (r handlerResolver) Resolve(ctx context.Context, client netip.AddrPort, request []byte) ([]byte, error) {
	var q mdns.Msg
	if err := q.Unpack(request); err != nil {
		return nil, err
	}

	w := &replyRecorder{client: client}
	r.h.ServeDNS(w, &q)
	if w.reply == nil {
		return nil, errors.New("the handler has not answered")
	}

	return w.reply, nil
}

// replyRecorder captures a handler's reply.
type replyRecorder struct {
	client netip.AddrPort
	reply  []byte
}

func (w *replyRecorder) LocalAddr() net.Addr  { return &net.UDPAddr{} }
func (w *replyRecorder) RemoteAddr() net.Addr { return net.UDPAddrFromAddrPort(w.client) }
func (w *replyRecorder) TsigStatus() error    { return nil }
func (w *replyRecorder) TsigTimersOnly(bool)  {}
func (w *replyRecorder) Close() error         { return nil }
func (w *replyRecorder) Hijack()              {}

func (w *replyRecorder) WriteMsg(m *mdns.Msg) (err error) {
	w.reply, err = m.Pack()
	return err
}

func (w *replyRecorder) Write(b []byte) (int, error) {
	w.reply = append([]byte(nil), b...)
	return len(b), nil
}

// Handler returns a handler whose queries are answered by r: a [dns.Server], with its access lists and views, or any
// other [dns.Resolver]. If r fails, the client gets SERVFAIL.
func Handler(r dns.Resolver) mdns.Handler {
	return mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
		if err := resolveAndWrite(r, w, q); err != nil {
			w.WriteMsg(new(mdns.Msg).SetRcode(q, mdns.RcodeServerFailure)) //nolint:errcheck // the client asks again
		}
	})
}

func resolveAndWrite(r dns.Resolver, w mdns.ResponseWriter, q *mdns.Msg) error {
	client, err := netip.ParseAddrPort(w.RemoteAddr().String())
	if err != nil {
		return err
	}

	request, err := q.Pack()
	if err != nil {
		return err
	}

	reply, err := r.Resolve(context.Background(), client, request)
	if err != nil {
		return err
	}

	var m mdns.Msg
	if err := m.Unpack(reply); err != nil {
		return err
	}

	if w.RemoteAddr().Network() == "udp" {
		size := mdns.MinMsgSize
		if opt := q.IsEdns0(); opt != nil {
			size = max(size, int(opt.UDPSize()))
		}
		m.Truncate(size)
	}

	return w.WriteMsg(&m)
}
