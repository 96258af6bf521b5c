package nodeapi

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
)

// The bounds on each client's address.
const (
	maxStrangers = 64 // connections that have not carried an authorized request
	maxRate      = 50 // authorized requests a second
	maxRequests  = 16 // at a time
)

// port serves the node's paths to clients that connect to the node.
type port struct {
	*endpoints
	listener    net.Listener
	number      uint16
	certificate *certificate
	logins      *logins
	clients     ratelimit.Limiter
}

func openPort(cfg Config, e *endpoints) (*port, error) {
	if cfg.Network == nil {
		cfg.Network = clusterparts.SystemNetwork{}
	}

	certificate, err := newCertificate(e.askAPI)
	if err != nil {
		return nil, fmt.Errorf("making the key of the node's port: %w", err)
	}

	listener, err := cfg.Network.Listen(context.Background(), "tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listening on nodeapi.Config.Listen: %w", err)
	}

	addr, _ := netip.ParseAddrPort(listener.Addr().String()) // then the Node names no port
	return &port{
		endpoints:   e,
		listener:    listener,
		number:      addr.Port(),
		certificate: certificate,
		logins:      newLogins(e.askAPI),
		clients:     ratelimit.Limiter{Rate: maxRate, Requests: maxRequests},
	}, nil
}

func (p *port) close() error {
	if err := p.listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// serve returns when all connections have ended. It speaks only HTTP/1.1, where a connection ends with its handler.
func (p *port) serve(ctx context.Context) error {
	var connections sync.WaitGroup
	defer connections.Wait()

	log := p.node.Config().Logger
	strangers := &ratelimit.Connections{Max: maxStrangers}
	server := &http.Server{
		Handler:        http.HandlerFunc(p.serveIfAllowed),
		ReadTimeout:    15 * time.Second,
		WriteTimeout:   nodelink.Timeout,
		IdleTimeout:    5 * time.Minute, // more than the usual time between two scrapes
		MaxHeaderBytes: 64 << 10,
		ErrorLog:       slog.NewLogLogger(log.Handler(), slog.LevelDebug), // anybody can fail a handshake
		BaseContext:    func(net.Listener) context.Context { return ctx },
		ConnContext:    strangers.Add,
		ConnState: func(c net.Conn, s http.ConnState) {
			if s == http.StateNew {
				connections.Add(1)
			} else if s == http.StateClosed {
				strangers.Remove(c)
				connections.Done()
			}
		},
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { p.listener.Close() })()

	secure := &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: p.certificate.configureHandshake}
	err := server.Serve(tls.NewListener(p.listener, secure))
	if ctx.Err() != nil {
		return nil
	}

	return fmt.Errorf("serving the node's port: %w", err)
}

func (p *port) serveIfAllowed(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")

	subresource := findSubresource(r.URL.Path)
	if subresource == "" {
		http.NotFound(w, r)
		return
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "the method must be GET", http.StatusMethodNotAllowed)
		return
	}

	if a := p.logins.review(r, subresource); a.Code != http.StatusOK {
		refuse(w, a)
		return
	}

	// Only now, or a stranger at the same address would use up what a scraper needs.
	done, err := p.clients.Admit(ratelimit.Origin(r), false)
	if err != nil {
		refuse(w, nodelink.Refuse(http.StatusTooManyRequests, "%v", err))
		return
	}
	defer done()

	ratelimit.TrustConnection(r.Context())
	p.ServeHTTP(w, r)
}

func refuse(w http.ResponseWriter, a nodelink.Answer) {
	if a.Code == http.StatusTooManyRequests || a.Code == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	http.Error(w, string(a.Body), a.Code)
}
