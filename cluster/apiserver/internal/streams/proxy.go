package streams

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// passedHeaders begin the names of all headers that a pod gets. Any other may be what Config.Authenticate knows a user
// by.
var passedHeaders = []string{
	"Accept", "Cache-Control", "Connection", "Content-", "If-", "Last-Event-Id", "Range", "Sec-Websocket-", "Upgrade",
	"User-Agent",
}

func (s *Server) serveProxy(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	scheme, name, port, isValid := utilnet.SplitSchemeNamePort(q.Name)
	if !isValid {
		return badRequest("the name is %.80q; must be NAME, NAME:PORT, http:NAME:PORT or https:NAME:PORT", q.Name)
	}

	find := s.findPodPort
	options := runtime.Object(&corev1.PodProxyOptions{Path: q.Rest})
	if q.Resource == "services" {
		find = s.findEndpoint
		options = &corev1.ServiceProxyOptions{Path: q.Rest}
	}

	if err := s.admitOptions(r.Context(), q, options); err != nil {
		return err
	}

	to, err := find(r.Context(), q, name, port)
	if err == nil {
		err = s.authorizeTarget(r.Context(), q, to)
	}
	if err != nil {
		return err
	}

	if q.Rest == "" && q.Verb == "get" && r.Header.Get("Upgrade") == "" { // relative links need the slash
		w.Header().Set("Location", (&url.URL{Path: q.Path + "/", RawQuery: r.URL.RawQuery}).String())
		w.WriteHeader(http.StatusMovedPermanently)
		return nil
	}

	if len(to.pod.Status.Addrs) == 0 {
		return unavailable("pod %s has no address", to.pod.Name)
	}

	conn, err := s.DialPod(r.Context(), to.pod.Key(), to.port)
	if err != nil {
		return unavailable("%v", err) // DialPod names the port and the pod
	}
	defer conn.Close()

	prefix := strings.TrimSuffix(q.Path, q.Rest)
	at := mount{prefix: prefix, asked: &url.URL{
		Scheme: cmp.Or(scheme, "http"), Host: netip.AddrPortFrom(to.pod.Status.Addrs[0], to.port).String(),
		Path: cmp.Or(q.Rest, "/"), RawPath: strings.TrimPrefix(r.URL.RawPath, prefix), RawQuery: r.URL.RawQuery,
	}}
	return at.passRequest(w, r, conn)
}

// mount shows a pod's paths below one of the API.
type mount struct {
	prefix string
	asked  *url.URL // of the pod
}

func (m mount) passRequest(w http.ResponseWriter, r *http.Request, pod net.Conn) error {
	err := Forward(w, r, httputil.ReverseProxy{
		Rewrite:        m.rewriteRequest,
		ModifyResponse: m.rewriteAnswer,
		FlushInterval:  -1,
		Transport: &http.Transport{
			DialContext: func(context.Context, string, string) (net.Conn, error) { return pod, nil },
			// Its node has vouched for the pod, and no authority is known for it.
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
			DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 256 << 10,
		},
	})
	if err != nil {
		return unavailable("asking the pod: %v", err)
	}

	return nil
}

// Forward passes a request through a proxy, whose ErrorLog and ErrorHandler it sets. The request ends with its context,
// also if the client does not read. With an error nothing has been written, and the caller can still answer.
func Forward(w http.ResponseWriter, r *http.Request, proxy httputil.ReverseProxy) (failure error) {
	proxy.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	proxy.ErrorHandler = func(_ http.ResponseWriter, _ *http.Request, err error) { failure = err }

	// Until the answer begins, the end of the context is an error that the client is to be told.
	finish := stopUploadWith(w, r)
	defer func() { finish() }()

	modify := proxy.ModifyResponse
	proxy.ModifyResponse = func(answer *http.Response) error {
		err := modify(answer)
		if err == nil {
			finish()
			finish = breakOffWith(r.Context(), w)
		}
		return err
	}

	defer func() {
		if p := recover(); p == any(http.ErrAbortHandler) { // the answer has begun, so no Status may follow
			breakOff(w)
		} else if p != nil {
			panic(p)
		}
	}()

	proxy.ServeHTTP(finalAnswer{w}, r)
	return failure
}

// stopUploadWith frees a request whose client does not send its body, when the request's context ends.
func stopUploadWith(w http.ResponseWriter, r *http.Request) (finish func()) {
	if r.ContentLength == 0 {
		return func() {}
	}

	done := make(chan struct{})
	stop := context.AfterFunc(r.Context(), func() {
		defer close(done)
		_ = http.NewResponseController(w).SetReadDeadline(time.Unix(1, 0)) // an application's own server may have none
	})

	return func() {
		if stop() {
			return
		}

		<-done // w must not be used after its handler
		if r.ProtoMajor == 1 {
			w.Header().Set("Connection", "close") // the deadline is that of the connection
		}
	}
}

// finalAnswer drops informational answers, whose headers rewriteAnswer does not see.
type finalAnswer struct{ http.ResponseWriter }

func (w finalAnswer) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w finalAnswer) WriteHeader(code int) {
	if code >= http.StatusOK {
		w.ResponseWriter.WriteHeader(code)
	}
}

func (m mount) rewriteRequest(r *httputil.ProxyRequest) {
	r.Out.URL = m.asked
	r.Out.Host = ""
	r.Out.Trailer = nil
	h := r.Out.Header
	maps.DeleteFunc(h, func(name string, _ []string) bool { return !hasAnyPrefix(name, passedHeaders) })
	DropProtocolTokens(h)

	h.Del("Accept-Encoding") // links are rewritten in plain text
	h.Set("X-Forwarded-Uri", r.In.URL.EscapedPath())
}

// DropProtocolTokens removes the credentials that a WebSocket sends among its protocols.
func DropProtocolTokens(h http.Header) {
	protocols := slices.DeleteFunc(splitList(h.Values(protocolHeader)), func(p string) bool {
		return p == "" || strings.Contains(p, "authorization.k8s.io")
	})

	h.Del(protocolHeader)
	if len(protocols) > 0 {
		h.Set(protocolHeader, strings.Join(protocols, ", "))
	}
}

func hasAnyPrefix(text string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}
