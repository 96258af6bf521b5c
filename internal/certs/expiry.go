package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"time"
)

// maxNotice is the longest time before an expiry at which a renewal counts as overdue.
const maxNotice = 30 * 24 * time.Hour

// Expiry says when some certificates expire. A zero time means never, or unknown.
type Expiry struct {
	Leaf time.Time
	CA   time.Time // the first of the intermediates and the root
	Due  time.Time // from when the renewal of one of the certificates is overdue

	IsCADue bool // that certificate is a CA's
}

// IsDue reports whether a certificate should have been renewed by now.
func (e Expiry) IsDue(now time.Time) bool { return !e.Due.IsZero() && !now.Before(e.Due) }

// Merge returns the earlier of each time.
func (e Expiry) Merge(other Expiry) Expiry {
	merged := Expiry{earlier(e.Leaf, other.Leaf), earlier(e.CA, other.CA), earlier(e.Due, other.Due), e.IsCADue}
	if !merged.Due.Equal(e.Due) {
		merged.IsCADue = other.IsCADue
	}
	return merged
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// ChainExpiry returns the expiry of a chain, leaf first.
//
// A renewal is overdue in the last tenth of a certificate's life, and at most 30 days before its end. A fixed notice
// would always apply to short-lived certificates, which tools renew after half to nine tenths of their life.
func ChainExpiry(chain ...*x509.Certificate) (e Expiry) {
	for i, c := range chain {
		if !c.NotAfter.Before(Forever().NotAfter) {
			continue
		}

		own := Expiry{Due: c.NotAfter.Add(-min(c.NotAfter.Sub(c.NotBefore)/10, maxNotice))}
		if i == 0 {
			own.Leaf = c.NotAfter
		} else {
			own.CA, own.IsCADue = c.NotAfter, true
		}
		e = e.Merge(own)
	}
	return e
}

// CurrentExpiry returns the expiry of the certificates with which the node called name would accept and open new
// connections. CurrentExpiry calls the hooks of cfg that choose a certificate, and so may read files.
func CurrentExpiry(cfg *tls.Config, name string, now time.Time) (Expiry, error) {
	// A hook may ask the connection for its addresses.
	conn, other := net.Pipe()
	defer conn.Close()
	defer other.Close()

	current, err := Dialling(cfg, conn, name)
	if err != nil {
		return Expiry{}, err
	}

	// Dialling turns GetCertificate into a function that needs no ClientHelloInfo.
	serving, err := Dialling(&tls.Config{GetCertificate: current.GetCertificate}, conn, name)
	if err != nil {
		return Expiry{}, err
	}

	request := &tls.CertificateRequestInfo{Version: tls.VersionTLS13, SignatureSchemes: []tls.SignatureScheme{
		tls.Ed25519, tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512,
		tls.PSSWithSHA256,
	}}

	inUse := &tls.Config{RootCAs: current.RootCAs}
	for _, side := range []*tls.Config{serving, current} {
		var chosen *tls.Certificate
		if side.GetClientCertificate != nil {
			chosen, err = side.GetClientCertificate(request)
		}

		switch {
		case err != nil:
			return Expiry{}, err
		case chosen != nil:
			inUse.Certificates = append(inUse.Certificates, *chosen)
		default:
			inUse.Certificates = append(inUse.Certificates, current.Certificates...)
		}
	}

	return StaticExpiry(inUse, now), nil
}

// StaticExpiry returns the expiry of cfg.Certificates and of their CAs, and calls no hook.
func StaticExpiry(cfg *tls.Config, now time.Time) (e Expiry) {
	for _, pair := range cfg.Certificates {
		var chain []*x509.Certificate
		for _, der := range pair.Certificate {
			c, err := x509.ParseCertificate(der)
			if err != nil { // the handshakes report it
				break
			}
			chain = append(chain, c)
		}

		if len(chain) > 0 {
			e = e.Merge(expiryWithRoot(chain, cfg.RootCAs, now))
		}
	}
	return e
}

// expiryWithRoot finds the root by verifying the chain, since a pool does not list its certificates.
func expiryWithRoot(chain []*x509.Certificate, roots *x509.CertPool, now time.Time) Expiry {
	if roots == nil {
		return ChainExpiry(chain...)
	}

	// A chain with an expired certificate verifies only at an earlier time. The leaf may have been backdated.
	leaf := chain[0]
	for _, at := range []time.Time{now, leaf.NotAfter, leaf.NotBefore, leaf.NotBefore.Add(time.Hour)} {
		verified, err := Verify(&tls.Config{RootCAs: roots, Time: func() time.Time { return at }}, chain)
		if err != nil {
			continue
		}

		// While a CA is replaced there may be several chains, and the one that lasts longest is enough.
		best := ChainExpiry(verified[0]...)
		for _, other := range verified[1:] {
			if e := ChainExpiry(other...); earlier(best.CA, e.CA).Equal(best.CA) {
				best = e
			}
		}
		return best
	}

	return ChainExpiry(chain...)
}
