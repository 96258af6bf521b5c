package aggregator

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	"k8s.io/apimachinery/pkg/runtime/schema"
	apiregistrationv1 "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
)

const connectTimeout = 10 * time.Second

// backend is the extension server of an APIService, for as long as its address and its CA stay.
type backend struct {
	id      string // unique among the backends that a server ever has
	name    string // of the APIService
	version schema.GroupVersion
	service kube.Name
	port    int32
	// fault says why an APIService that an earlier release has stored is not served.
	fault error
	// hasBuiltIn means that the server has the version too.
	hasBuiltIn bool

	caBundle    []byte
	skipsVerify bool
	frontProxy  *FrontProxy
	dial        func(ctx context.Context, network, address string) (net.Conn, error)

	checked   atomic.Pointer[check] // never nil
	described atomic.Pointer[openapi.Extension]
	recheck   chan struct{}

	mu          sync.Mutex
	transport   *http.Transport
	certificate *tls.Certificate // of the transport
}

// check is the result of asking a backend. It is zero until the backend has been asked.
type check struct {
	availability condition
	// resources are from the last check that has found them, and are nil before that.
	resources []apidiscoveryv2.APIResourceDiscovery
	isStale   bool // resources are from an earlier check
}

func (c *check) isPassed() bool { return c.availability.Status == apiregistrationv1.ConditionTrue }

func (a *Aggregator) newBackend(s *apiService) *backend {
	b := &backend{
		id:          "APIService " + s.Name + " of version " + s.ResourceVersion,
		name:        s.Name,
		version:     schema.GroupVersion{Group: s.Spec.Group, Version: s.Spec.Version},
		service:     kube.Name{Namespace: s.Spec.Service.Namespace, Name: s.Spec.Service.Name},
		port:        portOf(s.Spec.Service),
		fault:       a.validateSpec(s).ToAggregate(),
		caBundle:    s.Spec.CABundle,
		skipsVerify: s.Spec.InsecureSkipTLSVerify,
		frontProxy:  a.FrontProxy,
		dial:        a.DialService,
		recheck:     make(chan struct{}, 1),
	}

	b.hasBuiltIn = slices.ContainsFunc(a.Types, func(t *kube.Type) bool { return t.GroupVersion() == b.version })
	b.checked.Store(&check{isStale: true})
	b.described.Store(&openapi.Extension{Version: b.version})
	return b
}

// isLike reports whether two backends of one APIService are reached in the same way.
func (b *backend) isLike(other *backend) bool {
	return b.fault == nil && other.fault == nil && b.address() == other.address() &&
		b.skipsVerify == other.skipsVerify && bytes.Equal(b.caBundle, other.caBundle)
}

// inherit keeps the group in discovery while its CA is renewed.
func (b *backend) inherit(earlier *backend) {
	if earlier.version == b.version {
		b.checked.Store(earlier.checked.Load())
		b.described.Store(earlier.described.Load())
	}
}

func (b *backend) address() string {
	return fmt.Sprintf("%s.%s.svc:%d", b.service.Name, b.service.Namespace, b.port)
}

// sharedTransport returns the transport for the requests of clients. A new certificate needs new connections.
func (b *backend) sharedTransport(ctx context.Context) (*http.Transport, error) {
	certificate, err := b.frontProxy.clientCertificate(ctx)
	if err != nil {
		return nil, err
	}

	var replaced *http.Transport
	defer func() { closeIdle(replaced) }()

	b.mu.Lock()
	defer b.mu.Unlock()

	if b.certificate != certificate {
		transport, err := b.newTransport(certificate)
		if err != nil {
			return nil, err
		}
		replaced, b.transport, b.certificate = b.transport, transport, certificate
	}

	return b.transport, nil
}

// newTransport speaks only HTTP/1.1, which upgrades need.
func (b *backend) newTransport(certificate *tls.Certificate) (*http.Transport, error) {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: b.skipsVerify,
		// With Certificates, none would be sent to a server that has not yet read the CA, and its log would not say
		// why.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil },
	}

	if len(b.caBundle) > 0 {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(b.caBundle) {
			return nil, errors.New("spec.caBundle has no certificate in PEM")
		}
	}

	return &http.Transport{
		TLSClientConfig:        config,
		TLSHandshakeTimeout:    connectTimeout,
		IdleConnTimeout:        30 * time.Second,
		MaxIdleConnsPerHost:    32,
		MaxResponseHeaderBytes: 256 << 10,
		DisableCompression:     true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, connectTimeout) // a dial survives its request
			defer cancel()
			return b.dial(ctx, network, address)
		},
	}, nil
}

func (b *backend) closeIdle() {
	b.mu.Lock()
	transport := b.transport
	b.mu.Unlock()

	closeIdle(transport)
}

func closeIdle(t *http.Transport) {
	if t != nil {
		t.CloseIdleConnections()
	}
}
