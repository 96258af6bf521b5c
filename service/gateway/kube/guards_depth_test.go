package kube

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"testing"
	"time"
)

// issueBelow returns a certificate that may issue others, with its chain up to the root. Without an issuer it is the
// root.
func issueBelow(issuer *tls.Certificate, name string) *tls.Certificate {
	public, key, _ := ed25519.GenerateKey(nil) // the system's source does not fail
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}

	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, public, issuer.PrivateKey))
	return &tls.Certificate{
		Certificate: append([][]byte{der}, issuer.Certificate...),
		Leaf:        must(x509.ParseCertificate(der)),
		PrivateKey:  key,
	}
}

func TestVerifyDepthBoundsAClientsChain(t *testing.T) {
	b, root := newNginxTestbed(t, Options{}), issueBelow(nil, "root")
	const secret = "auth-tls-secret=default/ca"
	bundle := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Leaf.Raw})
	b.apply(dataDocument(kindSecret, "ca", map[string]string{"ca.crt": string(bundle)}) +
		secretDocument("default", "tls", "*.test") +
		withTLS(ingressOf("one", "one.test Prefix / a", secret), "tls") + ingressOf("two", "two.test Prefix / a",
		secret, "auth-tls-verify-depth=2"))

	issuer := root
	for _, c := range []struct{ intermediate, one, two string }{
		{"first", "a", "a"}, {"second", "400", "a"}, {"third", "400", "400"},
	} {
		issuer = issueBelow(issuer, c.intermediate)
		client := issueBelow(issuer, "ann")
		b.client.TLSClientConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return client, nil
		}
		b.expectAnswers("https://one.test/ => "+c.one, "https://two.test/ => "+c.two)
	}
}
