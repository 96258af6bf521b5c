package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// watchCertificate reports a certificate that peers refuse, or soon will. Open connections are not checked again, so a
// cluster whose certificates have all expired looks well until the first node restarts.
func (w *wiring) watchCertificate(ctx context.Context) {
	for retry.Sleep(ctx, min(w.timings.Lease, 10*time.Second)) {
		w.checkCertificate()
	}
}

func (w *wiring) checkCertificate() {
	var first *x509.Certificate // to expire
	var begins time.Time
	err := retry.CatchPanic(func() error { // the application's callbacks get no connection here
		chain, err := ownChain(w.cfg.TLS, w.name)
		if err == nil {
			first, begins = firstToExpire(chain), chain[0].NotBefore
		}
		return err
	})

	if err != nil { // the handshakes have the same error, and the store reports it
		return
	}

	w.certificateExpiry.Store(&first.NotAfter)
	now, invalid, expiring := time.Now(), "", ""
	if w.cfg.TLS.Time != nil {
		now = w.cfg.TLS.Time()
	}

	subject, ends := "its certificate", first.NotAfter.UTC().Format(time.RFC3339)
	if first.IsCA && !slices.Contains(certs.Names(first), w.name) {
		subject = "the certificate of its authority"
	}

	switch {
	case now.After(first.NotAfter):
		invalid = subject + " expired at " + ends + ", so other nodes refuse new connections"
	case now.Before(begins):
		invalid = "by its clock its certificate is not valid before " + begins.UTC().Format(time.RFC3339)
	case first.NotAfter.Sub(now) < min(first.NotAfter.Sub(first.NotBefore)/10, 30*24*time.Hour):
		expiring = subject + " expires at " + ends
	}

	w.reportTrouble(certificateInvalid, invalid)
	w.reportTrouble(certificateExpiring, expiring)
}

func firstToExpire(chain []*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}

// ownChain returns the certificates that the node would present now, with their authority if the node trusts that
// itself.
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
	if err != nil {
		return nil, err
	}

	verified, err := certs.Verify(cfg, chain)
	if err != nil { // an authority that has expired since is found as of the time when it signed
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
