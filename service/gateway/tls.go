package gateway

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// BackendTLS is how the gateway connects to a backend by TLS.
type BackendTLS struct {
	// ServerName is sent as SNI, and the certificate must cover the name. Default: the host of the endpoint's address.
	ServerName string

	RootCAs []byte // as PEM; default: the system's

	// SubjectAltNames are DNS names and URIs, of which the certificate must have one. ServerName is then only sent as
	// SNI, and not checked.
	SubjectAltNames []string

	Certificate *tls.Certificate // the gateway's own, for mutual TLS; default: none

	// InsecureSkipVerify accepts any certificate, so whoever can answer at an endpoint's address can read and change
	// the traffic. InsecureSkipVerify cannot be combined with RootCAs or SubjectAltNames. Default: the certificate is
	// verified.
	InsecureSkipVerify bool
}

// serverTLS is a compiled ServerTLS.
type serverTLS struct {
	config       *tls.Config // without certificates and protocols
	certificates certificateSet
	clientPolicy string // equal for listeners that admit the same clients
}

func (c *compiler) compileServerTLS(spec *ServerTLS, protocol Protocol) *serverTLS {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "TLS", noIndex)

	s := &serverTLS{config: &tls.Config{MinVersion: tls.VersionTLS12}, certificates: c.compileCertificates(spec)}
	if protocol == HTTPS {
		s.config.NextProtos = []string{"h2", "http/1.1"}
	}

	if len(spec.ClientCAs) == 0 {
		if spec.ClientOptional {
			c.Add("ClientOptional", "needs ClientCAs")
		}
		return s
	}

	s.config.ClientCAs = c.parseAuthorities("ClientCAs", spec.ClientCAs)
	s.config.ClientAuth = tls.RequireAndVerifyClientCert
	if spec.ClientOptional {
		s.config.ClientAuth = tls.RequestClientCert
	}

	s.clientPolicy = fmt.Sprint(sha256.Sum256(spec.ClientCAs), spec.ClientOptional)
	return s
}

// checkCertificate makes sure that cert has a key, a parsed Leaf, and slices of its own.
func (c *compiler) checkCertificate(path string, cert *tls.Certificate) bool {
	if len(cert.Certificate) == 0 || cert.PrivateKey == nil {
		c.Add(path, "must have a certificate and its private key")
		return false
	}

	*cert = certs.Clone(*cert)
	if cert.Leaf == nil {
		var err error
		cert.Leaf, err = x509.ParseCertificate(cert.Certificate[0])
		if err != nil {
			c.Add(path, err.Error())
			return false
		}
	}

	return true
}

// parseAuthorities returns nil, which stands for the system's authorities, if pem is empty.
func (c *compiler) parseAuthorities(path string, pem []byte) *x509.CertPool {
	if len(pem) == 0 {
		return nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		c.Add(path, "must hold at least one certificate as PEM")
	}
	return pool
}

// acmeProtocol is asked for by an authority that validates a name by TLS-ALPN-01 (RFC 8737).
const acmeProtocol = "acme-tls/1"

// configFor returns the configuration for one handshake. ask is Config.GetCertificate.
func (s *serverTLS) configFor(
	hello *tls.ClientHelloInfo, ask func(*tls.ClientHelloInfo) (*tls.Certificate, error),
) *tls.Config {
	if ask != nil && slices.Equal(hello.SupportedProtos, []string{acmeProtocol}) {
		// The authority has no client certificate. The connection carries nothing: see isACMEChallenge.
		return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{acmeProtocol}, GetCertificate: ask}
	}
	config := s.config.Clone()
	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return s.certificates.chooseFor(hello, ask)
	}
	return config
}

func isACMEChallenge(c *tls.Conn) bool { return c.ConnectionState().NegotiatedProtocol == acmeProtocol }

// verifiedClient returns the client's certificate if it comes from the listener's authorities, and else nil.
func (s *serverTLS) verifiedClient(state *tls.ConnectionState) *x509.Certificate {
	if len(state.PeerCertificates) == 0 || s.config.ClientCAs == nil {
		return nil
	}
	isVerified := s.config.ClientAuth != tls.RequestClientCert // by the handshake
	if !isVerified && verifyChain(state.PeerCertificates, s.config.ClientCAs, x509.ExtKeyUsageClientAuth) != nil {
		return nil
	}
	return state.PeerCertificates[0]
}

// verifyChain verifies a chain, leaf first, without looking at names.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) error {
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(options)
	return err
}

// backendTLS is a compiled BackendTLS.
type backendTLS struct {
	id     string // equal for equal settings
	config *tls.Config
}

func (c *compiler) compileBackendTLS(spec *BackendTLS) *backendTLS {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "TLS", noIndex)

	config := &tls.Config{
		MinVersion: tls.VersionTLS12,
		ServerName: spec.ServerName,
		RootCAs:    c.parseAuthorities("RootCAs", spec.RootCAs),
	}

	if spec.ServerName != "" && !isHostName(strings.ToLower(spec.ServerName)) {
		c.Add("ServerName", "must be a host name")
	}

	config.InsecureSkipVerify = spec.InsecureSkipVerify
	if spec.InsecureSkipVerify && len(spec.RootCAs)+len(spec.SubjectAltNames) > 0 {
		c.Add("InsecureSkipVerify", "cannot be combined with RootCAs or SubjectAltNames")
	}

	id := sha256.New()
	fmt.Fprintf(id, "%q %q %x %t",
		spec.ServerName, spec.SubjectAltNames, sha256.Sum256(spec.RootCAs), spec.InsecureSkipVerify)

	if spec.Certificate != nil {
		cert := *spec.Certificate
		c.checkCertificate("Certificate", &cert)
		// Certificates would be withheld from a server that names other authorities than the issuer.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
		fmt.Fprintf(id, " %x", cert.Certificate)
	}

	if names := slices.Clone(spec.SubjectAltNames); len(names) > 0 {
		if i := slices.Index(names, ""); i >= 0 {
			c.Add(element("SubjectAltNames", i), "must not be empty")
		}
		config.InsecureSkipVerify = true // VerifyConnection does it, with other names than ServerName
		config.VerifyConnection = func(state tls.ConnectionState) error {
			return verifyAltNames(state.PeerCertificates, config.RootCAs, names)
		}
	}

	return &backendTLS{id: string(id.Sum(nil)), config: config}
}

func verifyAltNames(chain []*x509.Certificate, roots *x509.CertPool, names []string) error {
	if err := verifyChain(chain, roots, x509.ExtKeyUsageServerAuth); err != nil {
		return err
	}

	for _, name := range names {
		if chain[0].VerifyHostname(name) == nil || slices.ContainsFunc(chain[0].URIs, func(u *url.URL) bool {
			return u.String() == name
		}) {
			return nil
		}
	}

	return fmt.Errorf("the certificate has none of the names %q", names)
}

// newClient begins TLS on a connection to addr, and offers the protocols by ALPN.
func (b *backendTLS) newClient(conn net.Conn, addr string, protocols []string) *tls.Conn {
	config := b.config.Clone()
	config.NextProtos = protocols
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(addr)
	}
	return tls.Client(conn, config)
}
