package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
)

// Opinion wraps err in refused, with the cause, if either side rejected the other's certificate, or if the peer does
// not speak TLS. It returns other errors unchanged. cfg is this side's configuration.
func Opinion(cfg *tls.Config, refused, err error) error {
	cause := findRefusalCause(HasSecret(cfg), err)
	if cause == "" {
		return err
	}
	return fmt.Errorf("%w: %s: %w", refused, cause, err)
}

// findRefusalCause returns "" if err is no refusal.
func findRefusalCause(hasSecret bool, err error) string {
	if errors.As(err, new(checkError)) {
		return "this side's VerifyConnection or VerifyPeerCertificate rejects the other side"
	}
	if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return explainUntrusted(hasSecret, bad.UnverifiedCertificates)
	}

	// The side that gets an alert may not have seen the other's certificate.
	var alert *net.OpError
	isAlert := errors.As(err, &alert) && alert.Op == "remote error"
	isPlain := errors.As(err, new(tls.RecordHeaderError))

	switch {
	case isPlain && hasSecret:
		return "this side has a shared secret, and the other side has none and speaks no TLS"
	case isPlain:
		return "the other side speaks no TLS, which this node does"
	case isAlert && hasSecret:
		return "wrong secret: the other side does not accept this side's shared secret; it has another one, or a CA" +
			", or its VerifyConnection or VerifyPeerCertificate rejects this side"
	case isAlert:
		return "the other side does not accept this side's certificate, or expects a shared secret"
	}

	return ""
}

func explainUntrusted(hasSecret bool, chain []*x509.Certificate) string {
	peerHasSecret := len(chain) > 0 && slices.Contains(chain[0].Issuer.OrganizationalUnit, secretUnit)

	switch {
	case hasSecret && peerHasSecret:
		return "wrong secret: the other side uses a shared secret that this side does not have"
	case hasSecret:
		return "this side has a shared secret, and the other side has a certificate of a CA"
	case peerHasSecret:
		return "the other side has a shared secret, and this side has a certificate of a CA"
	}

	return "this side does not accept the other side's certificate"
}
