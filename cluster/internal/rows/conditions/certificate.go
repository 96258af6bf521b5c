package conditions

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A certificate is expiring in the last tenth of its life, but for no longer than this.
const maxExpiryWarning = 30 * 24 * time.Hour

// CertificateCheck reports a node's certificate that peers refuse, or soon will. Open connections are not checked
// again, so without this check a cluster whose certificates have all expired looks well until a node restarts.
//
// Set all fields before the first call. The methods are safe for concurrent use.
type CertificateCheck struct {
	TLS        *tls.Config
	Node       string
	Interval   time.Duration
	Conditions *Set

	expiry atomic.Pointer[time.Time]
}

// Run calls Check after each Interval, until ctx ends.
func (c *CertificateCheck) Run(ctx context.Context) {
	for retry.Sleep(ctx, c.Interval) {
		c.Check()
	}
}

// Expiry returns when the node's certificate or that of its CA expires, whichever is first. The result is nil until a
// check has found a certificate.
func (c *CertificateCheck) Expiry() *time.Time {
	expiry := c.expiry.Load()
	if expiry == nil {
		return nil
	}
	return new(*expiry)
}

// Check looks at the certificate once.
func (c *CertificateCheck) Check() {
	var chain []*x509.Certificate
	err := retry.CatchPanic(func() (err error) { // the application's callbacks get no connection here
		chain, err = ownChain(c.TLS, c.Node)
		return err
	})
	if err != nil || len(chain) == 0 { // the handshakes have the same error, and the store reports it
		return
	}

	c.expiry.Store(&firstToExpire(chain).NotAfter)

	now := time.Now()
	if c.TLS.Time != nil {
		now = c.TLS.Time()
	}

	invalid, expiring := judgeChain(chain, c.Node, now)
	c.Conditions.Report(CertificateInvalid, invalid)
	c.Conditions.Report(CertificateExpiring, expiring)
}

// judgeChain returns the reasons for CertificateInvalid and CertificateExpiring. At most one is not "".
func judgeChain(chain []*x509.Certificate, node string, now time.Time) (invalid, expiring string) {
	first := firstToExpire(chain)
	subject := "its certificate"
	if first.IsCA && !slices.Contains(certs.Names(first), node) {
		subject = "the certificate of its authority"
	}

	begins := chain[0].NotBefore
	ends := first.NotAfter.UTC().Format(time.RFC3339)
	warning := min(first.NotAfter.Sub(first.NotBefore)/10, maxExpiryWarning)

	switch {
	case now.After(first.NotAfter):
		invalid = subject + " expired at " + ends + ", so other nodes refuse new connections"
	case now.Before(begins):
		invalid = "by its clock its certificate is not valid before " + begins.UTC().Format(time.RFC3339)
	case first.NotAfter.Sub(now) < warning:
		expiring = subject + " expires at " + ends
	}

	return invalid, expiring
}

func firstToExpire(chain []*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}

// ownChain returns the certificates that the node would present now, with their CA if the node itself trusts that CA.
func ownChain(cfg *tls.Config, name string) (chain []*x509.Certificate, err error) {
	cfg, err = certs.Dialling(cfg, nil, name)
	if err != nil {
		return nil, err
	}

	var own *tls.Certificate
	if len(cfg.Certificates) > 0 {
		own = &cfg.Certificates[0]
	} else if cfg.GetClientCertificate != nil {
		own, err = cfg.GetClientCertificate(&tls.CertificateRequestInfo{Version: tls.VersionTLS13})
	}

	if err != nil || own == nil || len(own.Certificate) == 0 {
		return nil, errors.Join(errors.New("cluster: the node has no certificate"), err)
	}

	chain, err = x509.ParseCertificates(slices.Concat(own.Certificate...))
	if err != nil || len(chain) == 0 {
		return nil, err
	}

	verified, err := certs.Verify(cfg, chain)
	if err != nil { // a CA that has expired since is found as of the time when it signed
		cfg.Time = func() time.Time { return chain[0].NotBefore }
		verified, _ = certs.Verify(cfg, chain)
	}

	if len(verified) == 0 {
		return chain, nil
	}

	return slices.MaxFunc(verified, func(a, b []*x509.Certificate) int {
		return firstToExpire(a).NotAfter.Compare(firstToExpire(b).NotAfter)
	}), nil
}
