package shards

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// tenureHeader marks a forwarded request. It has the group's prefix, the shard, and the token that the sender has
// found, as in "/shards/counters/ 7 1042".
const tenureHeader = "Shard-Tenure"

// connectTimeout is the default of Member.TTL: by then the shards of a silent machine have moved.
const connectTimeout = 5 * time.Second

// newTransport uses no proxy of the environment, and closes idle connections sooner than most servers do: a request
// that meets the server's close has an unknown outcome.
func newTransport() *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSHandshakeTimeout: connectTimeout,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     30 * time.Second,
		DisableCompression:  true,
	}
}

// Route brings an HTTP request to the owner of a key. If that is this member, Route returns its tenure, and the caller
// serves the request. Otherwise Route forwards the request to the owner's Member.Addr, writes the response, and returns
// false. ctx limits the wait for an owner, and the whole of a forwarded request. Give it a deadline, since a paused
// owner does not respond. Route does not wait for the function of [Group.Run].
//
// A request is forwarded at most once, and never repeated. Route responds with status 503 if no owner has served the
// request, so that the client may send it again, and with 502 if one may have. Config.Logger gets the cause.
//
// Call Route before you read the body, and after you have authenticated the client: the owner sees the client's URL,
// Host and headers, but this member's address and certificate. The status is 500 if the form in the body has been
// parsed, or if the owner's handler routes the request by another key.
func (g *Group) Route(ctx context.Context, w http.ResponseWriter, r *http.Request, key string) (held *Held, ok bool) {
	shard := g.ShardOf(key)
	isForwarded := r.Header.Get(tenureHeader) != ""
	token, err := g.checkRequest(r, shard)
	if err != nil {
		g.failRequest(w, http.StatusInternalServerError, shard, "cannot be served: "+err.Error(), err)
		return nil, false
	}

	// The sender can hear of a new tenure before its owner does. A false token harms only the request that has it.
	owner, err := g.awaitOwner(ctx, shard, token)
	switch {
	case err != nil:
		g.failRequest(w, http.StatusServiceUnavailable, shard, "has no owner", err)
	case owner.Held != nil:
		return owner.Held, true
	case isForwarded: // a wrong Addr would pass it round for ever
		err := fmt.Errorf("a forwarded request has reached another member than %s at %q", owner.Name, owner.Addr)
		g.failRequest(w, http.StatusServiceUnavailable, shard, "has moved", err)
	default:
		g.forward(ctx, w, r, owner)
	}
	return nil, false
}

// checkRequest finds the mistakes of a handler that would work on one member, and give wrong results on several. It
// returns the token that the request was forwarded for, or 0.
func (g *Group) checkRequest(r *http.Request, shard int) (token uint64, _ error) {
	if len(r.PostForm) > 0 || r.MultipartForm != nil {
		return 0, errors.New("the handler has read the form before Route")
	}

	tenure, isOfGroup := strings.CutPrefix(r.Header.Get(tenureHeader), g.prefix)
	if !isOfGroup {
		return 0, nil
	}

	var sentShard int
	_, err := fmt.Sscan(tenure, &sentShard, &token)
	if err != nil || sentShard != shard {
		return 0, errors.New("the member that has forwarded the request has given Route another key")
	}
	return token, nil
}

func (g *Group) forward(ctx context.Context, w http.ResponseWriter, r *http.Request, owner Owner) {
	var hasConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { hasConnected.Store(true) }}
	fail := func(w http.ResponseWriter, _ *http.Request, err error) {
		err = fmt.Errorf("forwarding to %s at %q: %w", owner.Name, owner.Addr, err)
		if hasConnected.Load() {
			g.failRequest(w, http.StatusBadGateway, owner.Shard, "has an owner that has not responded", err)
		} else {
			g.failRequest(w, http.StatusServiceUnavailable, owner.Shard, "has an owner that cannot be reached", err)
		}
	}

	target, err := targetURL(r, owner.Addr)
	if err != nil {
		fail(w, r, err)
		return
	}

	tenure := fmt.Sprintf("%s %d %d", g.prefix, owner.Shard, owner.Token)
	proxy := httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) { rewrite(p, target, tenure) },
		ModifyResponse: func(response *http.Response) error {
			for name := range response.Header { // the same middleware has set it on both members
				w.Header().Del(name)
			}
			return nil
		},
		Transport:    g.transport,
		ErrorHandler: fail,
		ErrorLog:     slog.NewLogLogger(g.log.Handler(), slog.LevelWarn),
	}
	proxy.ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(ctx, trace)))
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

func rewrite(p *httputil.ProxyRequest, target *url.URL, tenure string) {
	p.Out.URL = target
	p.Out.Header.Set(tenureHeader, tenure)

	// A handler sees the same headers of a load balancer, whichever member the request has reached first.
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		p.Out.Header[name] = p.In.Header[name]
	}

	// After a broken connection, net/http repeats a GET, or a request with an Idempotency-Key, unless it has a body.
	if p.Out.Body == nil {
		p.Out.Body = io.NopCloser(strings.NewReader(""))
		p.Out.TransferEncoding = []string{"identity"} // or else HTTP/1 would send it in chunks
	}
}

// failRequest keeps the cause from the client, since it has the members' addresses.
func (g *Group) failRequest(w http.ResponseWriter, status, shard int, state string, cause error) {
	g.log.Warn("cannot route a request", "shard", shard, "status", status, "error", cause)
	http.Error(w, fmt.Sprintf("shard %d %s", shard, state), status)
}
