package apitest

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// WebhookServer is the address and the certificate with which a test serves the webhooks of Config.Manifests. The
// fields are those of the Options of controller-runtime's webhook.NewServer.
type WebhookServer struct {
	Host    string
	Port    int
	CertDir string // has tls.crt and tls.key
}

// The addresses in memory.
const (
	apiAddr     = ":6443"
	webhookAddr = ":9443"
)

// network is that of the API server. It is the machine's, but for the API's listener and for webhooks that have a
// handler.
type network struct {
	clusterparts.SystemNetwork
	memory      *memnet.Net
	isReal      bool // the API's listener
	webhookHost string
	webhooks    atomic.Pointer[http.Handler]
}

func (n *network) Listen(ctx context.Context, protocol, address string) (net.Listener, error) {
	if n.isReal {
		return n.SystemNetwork.Listen(ctx, protocol, address)
	}
	return n.memory.Host("api").Listen(ctx, protocol, address)
}

func (n *network) DialContext(ctx context.Context, protocol, address string) (net.Conn, error) {
	if address == n.webhookHost && n.webhooks.Load() != nil {
		return n.memory.Host("api").DialContext(ctx, protocol, n.memory.Host("test").Addr().String()+webhookAddr)
	}
	return n.SystemNetwork.DialContext(ctx, protocol, address)
}

func (n *network) dialAPI(ctx context.Context, protocol, _ string) (net.Conn, error) {
	return n.memory.Host("test").DialContext(ctx, protocol, n.memory.Host("api").Addr().String()+apiAddr)
}

func (n *network) close() error { return n.memory.Close() }

// redirectWebhooks replaces the services of the objects' webhooks by a free port, as envtest does.
func (p *parts) redirectWebhooks(ctx context.Context, objects []manifest) (server WebhookServer, _ error) {
	clients := findWebhookServices(objects)
	if len(clients) == 0 {
		return server, nil
	}

	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return server, err
	}

	free.Close()
	p.network.webhookHost = free.Addr().String()
	server.Host = "127.0.0.1"
	server.Port = free.Addr().(*net.TCPAddr).Port

	server.CertDir, err = os.MkdirTemp("", "apitest")
	if err != nil {
		return server, err
	}

	p.closers = append(p.closers, func() error { return os.RemoveAll(server.CertDir) })
	authority, pair, err := writeCertificate(server)
	if err != nil {
		return server, fmt.Errorf("making its certificate: %w", err)
	}

	for _, client := range clients {
		path := kube.Field[string](client, "service", "path")
		clear(client.Object)
		client.Object["url"] = "https://" + p.network.webhookHost + path
		client.Object["caBundle"] = base64.StdEncoding.EncodeToString(authority)
	}

	return server, p.serveInMemory(ctx, pair)
}

// findWebhookServices returns each clientConfig that names a service. They share their members with the objects.
func findWebhookServices(objects []manifest) (clients []*kube.Object) {
	for _, o := range objects {
		var hooks []any
		if o.GetKind() == "CustomResourceDefinition" {
			hooks = []any{kube.Field[any](o.Object, "spec", "conversion", "webhook")}
		} else if o.isWebhookConfiguration() {
			hooks = kube.Field[[]any](o.Object, "webhooks")
		}

		for _, hook := range hooks {
			members, _ := hook.(map[string]any)
			if client, _ := members["clientConfig"].(map[string]any); client["service"] != nil {
				clients = append(clients, &kube.Object{Object: client})
			}
		}
	}

	return clients
}

func writeCertificate(server WebhookServer) (authorityPEM []byte, pair tls.Certificate, _ error) {
	const life = 365 * 24 * time.Hour
	authority, err := certs.NewAuthority("apitest", life)
	if err != nil {
		return nil, pair, err
	}

	authorityPEM, _, err = authority.PEM()
	if err != nil {
		return nil, pair, err
	}

	cert, key, err := authority.Issue("localhost", life, server.Host)
	if err != nil {
		return nil, pair, err
	}

	if err := os.WriteFile(filepath.Join(server.CertDir, "tls.crt"), cert, 0o600); err != nil {
		return nil, pair, err
	}
	if err := os.WriteFile(filepath.Join(server.CertDir, "tls.key"), key, 0o600); err != nil {
		return nil, pair, err
	}

	pair, err = tls.X509KeyPair(cert, key)
	return authorityPEM, pair, err
}

func (p *parts) serveInMemory(ctx context.Context, pair tls.Certificate) error {
	listener, err := p.network.memory.Host("test").Listen(ctx, "tcp", webhookAddr)
	if err != nil {
		return err
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(*p.network.webhooks.Load()).ServeHTTP(w, r)
	})}

	var serving sync.WaitGroup
	secure := tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{pair}})
	serving.Go(func() { _ = server.Serve(secure) }) // it fails only when it is closed

	p.closers = append(p.closers, func() error {
		defer serving.Wait()
		return server.Close()
	})
	return nil
}
