package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// serverName is in the HTTPS certificate of every copy. Names of their own would prove nothing, since a holder of the
// secret can take any name.
const serverName = "shards"

// httpPort is where a copy takes requests, and how it reaches the ports of the others.
type httpPort struct {
	net.Listener
	url       string
	transport *http.Transport
}

// listenHTTP opens the port. With a secret, both directions use mutual TLS.
func listenHTTP(ctx context.Context, host netip.Addr, port int, secretFile string) (*httpPort, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host.String(), strconv.Itoa(port)))
	if err != nil {
		return nil, err
	}

	// Idle connections are closed here before the server closes them, which would leave a request's outcome unknown.
	transport := &http.Transport{MaxIdleConnsPerHost: 64, IdleConnTimeout: 30 * time.Second}
	address := url.URL{Scheme: "http", Host: l.Addr().String()}
	if secretFile == "" {
		return &httpPort{l, address.String(), transport}, nil
	}

	secure, err := raftstore.LoadSecret(serverName, secretFile, nil)
	if err != nil {
		l.Close()
		return nil, err
	}

	address.Scheme = "https"
	transport.DialTLSContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
		return dialCopy(ctx, secure, addr)
	}
	return &httpPort{tls.NewListener(l, secure), address.String(), transport}, nil
}

// dialCopy connects with the secrets that the file has now, so that they can be replaced while the copies run.
func dialCopy(ctx context.Context, secure *tls.Config, addr string) (net.Conn, error) {
	current, err := secure.GetConfigForClient(&tls.ClientHelloInfo{})
	if err != nil {
		return nil, fmt.Errorf("reading the secret: %w", err)
	}

	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: requestTimeout}, Config: current.Clone()}
	dialer.Config.ServerName = serverName
	return dialer.DialContext(ctx, "tcp", addr)
}
