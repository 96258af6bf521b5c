package image

import (
	"net/http"
	"strings"
	"time"
)

// hostTransports sends each request with the TLS settings of its host. So a client certificate does not follow a
// redirect, and a registry's CA cannot vouch for another host.
type hostTransports struct {
	byHost map[string]*http.Transport
	others http.RoundTripper
	owned  []*http.Transport // all but the caller's
}

func newHostTransports(cfg *Config) *hostTransports {
	t := &hostTransports{byHost: map[string]*http.Transport{}, others: cfg.Transport}
	if t.others == nil {
		own := newTransport()
		t.others = own
		t.owned = append(t.owned, own)
	}

	for host, settings := range cfg.TLS {
		own := t.others.(*http.Transport).Clone() // Config.check has seen to that
		own.TLSClientConfig = settings.Clone()
		t.byHost[transportKey(host)] = own
		t.owned = append(t.owned, own)
	}

	return t
}

func newTransport() *http.Transport {
	return &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		ForceAttemptHTTP2:      true,
		IdleConnTimeout:        30 * time.Second,
		TLSHandshakeTimeout:    stallTime,
		MaxIdleConnsPerHost:    parallelDownloads,
		MaxResponseHeaderBytes: 64 << 10,
		// Or a new request would reuse a dead connection.
		HTTP2: &http.HTTP2Config{SendPingTimeout: stallTime / 2, PingTimeout: stallTime / 3},
	}
}

func transportKey(host string) string { return canonicalHost(strings.TrimSuffix(host, ":443")) }

func (t *hostTransports) RoundTrip(req *http.Request) (*http.Response, error) {
	if own := t.byHost[transportKey(req.URL.Host)]; own != nil {
		return own.RoundTrip(req)
	}
	return t.others.RoundTrip(req)
}

func (t *hostTransports) closeIdleConnections() {
	for _, own := range t.owned {
		own.CloseIdleConnections()
	}
}
