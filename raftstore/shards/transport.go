package shards

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"
)

// connectTimeout is the default of Member.TTL: by then the shards of a silent machine have moved.
const connectTimeout = 5 * time.Second

// transport forwards each request with the protocol that it names. It is safe for concurrent use.
type transport struct {
	wrapped http.RoundTripper // this one, within Config.WrapTransport

	base      *http.Transport
	isOwnBase bool
	http1     *http.Transport // for upgrades, which the base may lack
	http2     *http.Transport

	protocols sync.Map // a probeResult for each probeKey
}

func newTransport(base *http.Transport, wrap func(http.RoundTripper) http.RoundTripper) *transport {
	t := &transport{base: base, isOwnBase: base == nil}
	if base == nil {
		// It uses no proxy of the environment, and closes idle connections sooner than most servers do: a request that
		// meets the server's close has an unknown outcome.
		t.base = &http.Transport{
			DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
			TLSHandshakeTimeout: connectTimeout,
			MaxIdleConnsPerHost: 256,
			IdleConnTimeout:     30 * time.Second,
			DisableCompression:  true,
		}
	}

	t.http1 = t.base
	if t.base.Protocols != nil && !t.base.Protocols.HTTP1() {
		t.http1 = withoutProtocols(t.base)
		t.http1.Protocols.SetHTTP1(true)
	}

	t.http2 = withoutProtocols(t.base)
	t.http2.Protocols.SetHTTP2(true)
	t.http2.Protocols.SetUnencryptedHTTP2(true)
	if t.http2.HTTP2 == nil { // all requests share a connection, so a dead one must not stay
		t.http2.HTTP2 = &http.HTTP2Config{SendPingTimeout: 3 * connectTimeout}
	}

	t.wrapped = t
	if wrap != nil {
		t.wrapped = wrap(t)
	}
	return t
}

func withoutProtocols(base *http.Transport) *http.Transport {
	t := base.Clone()
	t.Protocols, t.TLSNextProto = new(http.Protocols), nil
	return t
}

// RoundTrip is that of an http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	switch {
	case r.ProtoMajor == 2:
		return t.http2.RoundTrip(r)
	case r.Header.Get("Upgrade") != "":
		return t.http1.RoundTrip(r)
	}
	return t.base.RoundTrip(r)
}

// closeIdleConnections leaves those of the program's own transport.
func (t *transport) closeIdleConnections() {
	t.http2.CloseIdleConnections()
	if t.http1 != t.base {
		t.http1.CloseIdleConnections()
	}
	if t.isOwnBase {
		t.base.CloseIdleConnections()
	}
}

type probeKey struct {
	member context.Context // its life
	scheme string
}

type probeResult struct {
	speaksHTTP2 bool
	at          time.Time
}

// probeAgainAfter limits the harm of a probe that has failed for another reason than the protocol.
const probeAgainAfter = time.Minute

// speaksHTTP2 asks a member once. Its Addr may lead to another server than the clients use, and a real request cannot
// be the test, since it may not be repeated. The error is that of a member that cannot be reached.
func (t *transport) speaksHTTP2(
	ctx context.Context, member *stored[memberRow], target *url.URL, prefix string,
) (bool, error) {
	key := probeKey{member.life, target.Scheme}
	if known, ok := t.protocols.Load(key); ok {
		if result := known.(probeResult); result.speaksHTTP2 || time.Since(result.at) < probeAgainAfter {
			return result.speaksHTTP2, nil
		}
	}

	// A server answers this itself. If it leaves that to its handler, the tenure keeps it from every shard.
	probe := &http.Request{
		Method: http.MethodOptions,
		URL:    &url.URL{Scheme: target.Scheme, Host: target.Host, Path: "*"},
		Header: http.Header{tenureHeader: {prefix + " none"}},
	}
	response, err := t.http2.RoundTrip(probe.WithContext(ctx))
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" || err != nil && ctx.Err() != nil {
		return false, err
	}

	result := probeResult{at: time.Now()}
	if err == nil {
		result.speaksHTTP2 = response.ProtoMajor == 2
		_ = response.Body.Close()
	}

	if _, wasKnown := t.protocols.Swap(key, result); !wasKnown {
		context.AfterFunc(member.life, func() { t.protocols.Delete(key) })
	}
	return result.speaksHTTP2, nil
}
