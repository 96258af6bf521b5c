package gateway

import (
	"crypto/x509"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

// certificateUse is equal for certificates of a listener that can replace each other.
type certificateUse struct {
	host, name string
	algorithm  x509.PublicKeyAlgorithm
}

// keepLatest drops a certificate whose successor is already listed, since bestCertificate will choose the successor.
func keepLatest(inUse map[certificateUse]*x509.Certificate, host string, leaf *x509.Certificate) {
	names := leaf.DNSNames
	if len(names) == 0 {
		names = []string{""}
	}

	for _, name := range names {
		use := certificateUse{host, strings.ToLower(name), leaf.PublicKeyAlgorithm}
		if other := inUse[use]; other == nil || name != "" && leaf.NotAfter.After(other.NotAfter) {
			inUse[use] = leaf // without a name, only the first is ever served
		}
	}
}

func findExpiry(inUse map[certificateUse]*x509.Certificate) (expiry certs.Expiry) {
	for _, leaf := range inUse {
		expiry = expiry.Merge(certs.ChainExpiry(leaf))
	}
	return expiry
}

// certificateExpiry is zero for a listener that is nil or does not terminate TLS.
func (l *listener) certificateExpiry() certs.Expiry {
	if l == nil || l.tls == nil {
		return certs.Expiry{}
	}
	return l.tls.certificates.expiry
}

// logExpiringCertificates logs only what has changed, since routes may be set many times a second.
func (g *Gateway) logExpiringCertificates(old, next *Routes) {
	now := time.Now()
	for name, l := range next.listeners {
		expiry := l.certificateExpiry()
		if expiry.IsDue(now) && expiry != old.listeners[name].certificateExpiry() {
			g.log.Warn("a certificate has expired or expires soon", "listener", name, "expires", expiry.Leaf)
		}
	}
}
