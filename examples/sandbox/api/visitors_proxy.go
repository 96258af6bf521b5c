package api

import (
	"cmp"
	"context"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// visitPatience bounds the wait for a server that starts, and for its handshake.
const visitPatience = 10 * time.Second

// forward passes the request to the sandbox, on a connection of its own: an idle one would hold a stream of the node.
func (v *visit) forward(ctx context.Context, box sandbox) (failure error) {
	conn, err := v.connect(ctx, box)
	if errors.Is(err, session.ErrLimit) {
		return &visitError{http.StatusTooManyRequests, "The sandbox has too many open connections"}
	}
	if err != nil {
		return v.explainSilence(ctx, box)
	}
	defer conn.Close()

	proxy := httputil.ReverseProxy{
		Transport: &http.Transport{
			DialContext:            func(context.Context, string, string) (net.Conn, error) { return conn, nil },
			TLSClientConfig:        &tls.Config{InsecureSkipVerify: true}, // the node has chosen the peer
			TLSHandshakeTimeout:    visitPatience,
			DisableKeepAlives:      true,
			DisableCompression:     true,
			MaxResponseHeaderBytes: 64 << 10,
		},
		Rewrite:        func(r *httputil.ProxyRequest) { v.rewrite(r, box) },
		ModifyResponse: v.confine,
		FlushInterval:  -1,
		ErrorHandler:   func(http.ResponseWriter, *http.Request, error) { failure = v.explainSilence(ctx, box) },
		ErrorLog:       slog.NewLogLogger(v.log.Handler(), slog.LevelDebug),
	}
	proxy.ServeHTTP(v.out, v.in.WithContext(ctx))

	return failure
}

// connect gives the start command of a sandbox that has just woken the time to listen.
func (v *visit) connect(ctx context.Context, box sandbox) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	began := time.Now()
	for {
		conn, err := v.node.DialPod(ctx, box.PodKey, v.port)
		if err == nil || !v.hasWoken || ctx.Err() != nil || time.Since(began) > visitPatience {
			return conn, err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// explainSilence finds out whether the sandbox, its node or only the port has failed.
func (v *visit) explainSilence(ctx context.Context, box sandbox) error {
	box, err := box.reread(ctx)
	if err != nil {
		return err
	}
	if err := box.require(stateRunning); err != nil {
		return err
	}

	if err := box.ping(ctx); err != nil {
		return err
	}

	return v.noAnswer()
}

func (v *visit) rewrite(r *httputil.ProxyRequest, box sandbox) {
	rules := box.Spec.Visits
	r.Out.Host = cmp.Or(rules.hostFor(v.port), r.In.Host)
	r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery = "http", "localhost", r.In.URL.RawQuery
	if slices.Contains(rules.HTTPS, v.port) {
		r.Out.URL.Scheme = "https"
	}

	// Without TLS the listener is on loopback, so the client is this machine's gateway or proxy.
	r.SetXForwarded()
	for _, name := range []string{"X-Forwarded-For", "X-Forwarded-Proto"} {
		if value := r.In.Header.Get(name); value != "" && r.In.TLS == nil {
			r.Out.Header.Set(name, value)
		}
	}

	v.dropCredentials(r.Out.Header, box.owner.key)
}

// dropCredentials leaves those that are meant for the sandbox's own server.
func (v *visit) dropCredentials(header http.Header, owner Key) {
	isKey := func(value string) bool {
		token := value[strings.LastIndexByte(value, ' ')+1:]
		return strings.HasPrefix(token, tokenPrefix) || subtle.ConstantTimeCompare(hashToken(token), owner.Hash) == 1
	}

	for _, name := range []string{"Authorization", "X-Api-Key", "Cookie"} {
		if v.byHeader || slices.ContainsFunc(header[name], isKey) {
			header.Del(name)
		}
	}

	header.Del(visitTokenHeader)
}

// confine keeps an answer in the API's origin from acting there: a browser or cache neither stores nor runs it, and
// sees no header that sets cookies or rules for the origin.
func (v *visit) confine(answer *http.Response) error {
	if !v.byHeader {
		return nil
	}

	confined := http.Header{
		"Cache-Control":           {"no-store"},
		"Content-Security-Policy": {"sandbox"},
		"X-Content-Type-Options":  {"nosniff"},
	}
	for _, name := range []string{
		"Content-Type", "Content-Length", "Content-Encoding", "Content-Range", "Location",
		"Connection", "Upgrade", "Sec-Websocket-Accept", "Sec-Websocket-Protocol", "Sec-Websocket-Extensions",
	} {
		if values := answer.Header[name]; values != nil {
			confined[name] = values
		}
	}

	answer.Header = confined
	return nil
}
