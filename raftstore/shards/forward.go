package shards

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// passedOnHeader marks the response of a former owner that has forwarded the request again.
const passedOnHeader = "Shard-Passed-On"

// forward sends the request to the owner that a view has, and writes the response. If nothing was sent, it writes
// nothing, and returns why.
func (d *delivery) forward(ctx context.Context, v *view, owner Owner) (unsent error) {
	describe := func(err error) error { return fmt.Errorf("forwarding to %s at %q: %w", owner.Name, owner.Addr, err) }
	member := v.members[owner.Name]

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	body := d.body
	defer context.AfterFunc(ctx, func() { _ = body.Close() })() // HTTP/2 ignores ctx while it reads the body

	tenure := v.owner(d.shard).life
	dog := newWatchdog(cancel)
	defer dog.disarm()
	if d.isOfHandler { // until it responds, a former owner may be passing the request on to one that loads
		dog.armAfter(member.life)
	} else {
		dog.armAfter(tenure)
	}

	target, err := targetURL(d.r, owner.Addr)
	if err != nil {
		return describe(err)
	}

	usesHTTP2 := false
	if d.r.ProtoMajor == 2 && member.row.Rules >= currentRules { // compat: v0.8.0 would serve the probe as a request
		usesHTTP2, err = d.transport.speaksHTTP2(ctx, member, target, d.prefix)
		if err != nil {
			return describe(err)
		}
	}

	var hasConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { hasConnected.Store(true) }}
	proxy := httputil.ReverseProxy{
		Transport: d.transport.wrapped,
		ErrorLog:  slog.NewLogLogger(d.log.Handler(), slog.LevelWarn),
		Rewrite: func(p *httputil.ProxyRequest) {
			d.rewrite(p, target, owner, usesHTTP2)
			d.body.attachTrailers(p.Out)
		},
		ModifyResponse: func(response *http.Response) error {
			dog.disarm()
			if response.Header.Get(passedOnHeader) != "" { // that member watches the new owner
				dog.armAfter(member.life)
			} else {
				dog.armAfter(tenure)
			}
			d.prepareResponse(response, dog)
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) {
			switch {
			case d.body.isShort():
				d.failForMistake(errBodyRead)
			case hasConnected.Load() || d.body.hasBegun.Load():
				d.fail(http.StatusBadGateway, "has an owner that has not responded", describe(err))
			default:
				unsent = describe(err)
			}
		},
	}

	in := d.r.WithContext(httptrace.WithClientTrace(ctx, trace))
	in.Body = d.body
	d.counters.forwarded.Add(1)
	proxy.ServeHTTP(d.w, in)
	return unsent
}

// targetURL returns a request's URL at another member.
func targetURL(r *http.Request, addr string) (*url.URL, error) {
	// The owner runs the same handlers, so it needs the path from before any http.StripPrefix.
	target := new(*r.URL)
	if r.RequestURI != "" {
		var err error
		target, err = url.ParseRequestURI(r.RequestURI)
		if err != nil {
			return nil, err
		}
	}

	scheme, host, hasScheme := strings.Cut(addr, "://")
	switch {
	case hasScheme:
		target.Scheme, target.Host = scheme, strings.TrimSuffix(host, "/")
	case r.TLS != nil: // what came encrypted stays so
		target.Scheme, target.Host = "https", addr
	default:
		target.Scheme, target.Host = "http", addr
	}
	return target, nil
}

func (d *delivery) rewrite(p *httputil.ProxyRequest, target *url.URL, owner Owner, usesHTTP2 bool) {
	p.Out.URL = target
	tenure := fmt.Sprintf("%s %d %d", d.prefix, owner.Shard, owner.Token)
	p.Out.Header[tenureHeader] = append([]string{tenure}, d.otherTenures()...) // v0.8.0 reads only the first

	// A handler sees the same headers of a load balancer, whichever member the request has reached first.
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		p.Out.Header[name] = p.In.Header[name]
	}

	if usesHTTP2 {
		return
	}
	p.Out.Proto, p.Out.ProtoMajor, p.Out.ProtoMinor = "HTTP/1.1", 1, 1

	// After a broken connection, net/http repeats a GET, or a request with an Idempotency-Key, unless it has a body.
	if p.Out.Body == nil {
		p.Out.Body = io.NopCloser(strings.NewReader(""))
		p.Out.TransferEncoding = []string{"identity"} // or else HTTP/1 would send it in chunks
	}
}

// prepareResponse is called when the owner's response has begun.
func (d *delivery) prepareResponse(response *http.Response, dog *watchdog) {
	d.leaveTransit()
	response.Header.Del(passedOnHeader)
	if d.sentFor != 0 {
		response.Header.Set(passedOnHeader, "true")
	}

	for name := range response.Header { // the same middleware has set it on both members
		d.w.Header().Del(name)
	}

	// A server of HTTP/1 would wait for the rest of the request before it responds. The rest may never come, so the
	// connection is not used again.
	if d.r.ProtoMajor == 1 && !d.body.isComplete() && http.NewResponseController(d.w).EnableFullDuplex() == nil {
		d.w.Header().Set("Connection", "close")
	}

	dog.watchResponse(response)
	if d.isOfHandler && response.ContentLength < 0 { // Shutdown would wait for a stream for ever
		dog.armAfter(d.serving)
	}
}

// shutdownOf returns a context that ends when the Shutdown of a request's server begins.
func (g *Group) shutdownOf(r *http.Request) context.Context {
	server, ok := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !ok {
		return context.Background()
	}
	if known, ok := g.shutdowns.Load(server); ok {
		return known.(context.Context)
	}

	running, stop := context.WithCancel(context.Background())
	server.RegisterOnShutdown(stop)
	g.shutdowns.Store(server, running)
	return running
}

// isOutdated asks the store whether an owner that cannot be reached has begun to stop since a view, or is replaced. No
// answer counts as no.
func (d *delivery) isOutdated(ctx context.Context, v *view, owner Owner) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	result, err := d.store.Txn(retry.HideDeadline(ctx), raftstore.Txn{If: []raftstore.Cond{
		{Key: d.ownerKey(d.shard), Field: raftstore.Create, Number: owner.Token},
		{Key: d.prefix + membersPrefix + owner.Name, Field: raftstore.Mod, Number: v.members[owner.Name].changed},
	}})
	return err == nil && !result.Succeeded
}
