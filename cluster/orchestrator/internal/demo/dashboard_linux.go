package demo

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"
)

const invitation = `
== The cluster stays until you press Ctrl-C
Dashboard: http://%s/ui/
Log in with this token, from "orchestrator token login":

%s
`

// serveDashboard leads from a port on loopback to the Desk's API, until ctx ends. A browser can neither reach the
// simulated machines, nor does it trust their CA. The proxy adds no credentials, so each request still needs a token.
func (s *story) serveDashboard(ctx context.Context) error {
	token, err := s.Desk.Run(ctx, nil, "orchestrator token login")
	if err != nil {
		return err
	}

	roots, err := s.readAuthority(ctx)
	if err != nil {
		return fmt.Errorf("reading the CA of the API: %w", err)
	}

	transport := &http.Transport{DialContext: s.Site.Outside.DialContext, TLSClientConfig: &tls.Config{RootCAs: roots}}
	defer transport.CloseIdleConnections()

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: s.Desk.Addr.String() + ":6443"})
	proxy.Transport = transport
	proxy.ErrorLog = log.New(io.Discard, "", 0) // the page says when it gets no answer

	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return fmt.Errorf("opening the dashboard's port: %w", err)
	}

	server := &http.Server{Handler: proxy, ReadHeaderTimeout: time.Minute}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()

	fmt.Fprintf(s.Out, invitation, listener.Addr(), token)
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving the dashboard: %w", err)
	}

	return nil
}

func (s *story) readAuthority(ctx context.Context) (*x509.CertPool, error) {
	encoded, err := s.Desk.Run(ctx, nil,
		"kubectl config view --raw --minify -o jsonpath={..certificate-authority-data}")
	if err != nil {
		return nil, err
	}

	certificates, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(certificates) {
		return nil, errors.New("the kubeconfig has no certificate")
	}

	return roots, nil
}
