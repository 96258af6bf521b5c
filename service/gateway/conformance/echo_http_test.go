package conformance

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/websocket"
	"sigs.k8s.io/gateway-api/conformance/utils/roundtripper"
)

func (e *echoPod) serveHTTP(l net.Listener) { e.runHTTPServer(l, nil) }

// serveH2C speaks nothing else, so a gateway that ignores a port's appProtocol fails.
func (e *echoPod) serveH2C(l net.Listener) {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	e.runHTTPServer(l, &protocols)
}

func (e *echoPod) runHTTPServer(l net.Listener, protocols *http.Protocols) {
	server := &http.Server{
		Handler:   http.HandlerFunc(e.answerHTTP),
		Protocols: protocols,
		ErrorLog:  slog.NewLogLogger(slog.DiscardHandler, slog.LevelError), // some tests make handshakes fail
	}
	context.AfterFunc(e.stopped, func() { server.Close() })
	server.Serve(l)
}

func (e *echoPod) answerHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/ws":
		websocket.Handler(func(conn *websocket.Conn) { io.Copy(conn, conn) }).ServeHTTP(w, r)
	case strings.HasPrefix(r.URL.Path, "/retry/"):
		e.failThenEcho(w, r)
	default:
		e.echoRequest(w, r)
	}
}

// failThenEcho fails the first attempts of a request, as many as it asks for: with a status, or else by a reset.
func (e *echoPod) failThenEcho(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	id := query.Get("uuid")
	failures, err := strconv.Atoi(query.Get("succeedAfter"))
	if id == "" || err != nil {
		http.Error(w, "uuid or succeedAfter is missing", http.StatusBadRequest)
		return
	}

	e.mu.Lock()
	e.attempts[id]++
	attempt := e.attempts[id]
	e.mu.Unlock()

	if attempt > failures {
		e.echoRequest(w, r)
		return
	}

	delayAnswer(r, "delayRetry")
	if code, err := strconv.Atoi(query.Get("responseCode")); err == nil {
		w.WriteHeader(code)
		return
	}

	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(http.ErrAbortHandler)
	}

	if tcp, ok := conn.(*net.TCPConn); ok {
		tcp.SetLinger(0)
	}

	conn.Close()
}

func (e *echoPod) echoRequest(w http.ResponseWriter, r *http.Request) {
	// The suite counts mirrors by this line.
	e.writeLog("Echoing back request made to %s to client (%s)", r.RequestURI, r.RemoteAddr)
	delayAnswer(r, "delay")
	for _, list := range r.Header["X-Echo-Set-Header"] {
		for pair := range strings.SplitSeq(list, ",") {
			name, value, _ := strings.Cut(strings.TrimSpace(pair), ":")
			if earlier := w.Header()[name]; earlier != nil {
				value = earlier[0] + "," + strings.TrimSpace(value)
			}
			w.Header()[name] = []string{value} // in the case that was asked for
		}
	}

	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(roundtripper.CapturedRequest{
		Path: r.RequestURI, Host: r.Host, Method: r.Method, Protocol: r.Proto, Headers: r.Header,
		HTTPPort: plainPort, Namespace: e.namespace, Pod: e.name, TLS: describeTLS(r.TLS),
	})
}

// delayAnswer waits for the duration in a query parameter, if there is one.
func delayAnswer(r *http.Request, parameter string) {
	if delay, err := time.ParseDuration(r.URL.Query().Get(parameter)); err == nil {
		select {
		case <-time.After(delay):
		case <-r.Context().Done():
		}
	}
}

func describeTLS(state *tls.ConnectionState) roundtripper.TLS {
	if state == nil {
		return roundtripper.TLS{}
	}

	seen := roundtripper.TLS{
		Version: strings.Replace(tls.VersionName(state.Version), " ", "v", 1), ServerName: state.ServerName,
		NegotiatedProtocol: state.NegotiatedProtocol, CipherSuite: tls.CipherSuiteName(state.CipherSuite),
	}
	for _, certificate := range state.PeerCertificates {
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})
		seen.PeerCertificates = append(seen.PeerCertificates, string(text))
	}

	return seen
}
