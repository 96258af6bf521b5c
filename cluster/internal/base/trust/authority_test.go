package trust

import (
	"crypto/x509"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Nodes of earlier versions verify these certificates, so their contents are a format.
func TestContentsOfCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := must(NewAuthority(nil))
		second := must(NewAuthority(first))
		key := NewKey()
		parse := func(der []byte, err error) *x509.Certificate { return must(x509.ParseCertificate(must(der, err))) }

		const ca = " 1970-01-01 00:00:00 to 9999-12-31 23:59:59, constraints true, path -1, usage 32 []"
		const leaf = " 1999-12-31 23:00:00 to 2000-03-31 00:00:00, constraints false, path 0, usage 1 "
		nameOf := func(a *Authority) string { return "CN=clusterparts authority " + KeyID(PublicKey(a.Key)) }
		own := parse(SelfSigned("w1", key))

		for _, c := range []struct {
			cert, issuer *x509.Certificate
			want         string
		}{
			{first.Certificate, first.Certificate, nameOf(first) + ca},
			{second.Certificate, first.Certificate, nameOf(second) + ca},
			{
				parse(second.Issue(Server, "n1", PublicKey(key), time.Now())), second.Certificate,
				"CN=n1,OU=server" + leaf + "[clientAuth serverAuth]",
			},
			{
				parse(second.Issue(Client, "ann", PublicKey(key), time.Now())), second.Certificate,
				"CN=ann,OU=client" + leaf + "[clientAuth]",
			},
			{own, own, "CN=w1" + leaf + "[clientAuth]"},
		} {
			x := c.cert
			got := fmt.Sprintf("%s %s to %s, constraints %t, path %d, usage %d %v",
				x.Subject, x.NotBefore.Format(time.DateTime), x.NotAfter.Format(time.DateTime),
				x.BasicConstraintsValid, x.MaxPathLen, x.KeyUsage, x.ExtKeyUsage)
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}

			err := c.issuer.CheckSignature(x.SignatureAlgorithm, x.RawTBSCertificate, x.Signature)
			if err != nil || x.Issuer.String() != c.issuer.Subject.String() {
				t.Errorf("%s is issued by %s: %v", x.Subject, x.Issuer, err)
			}
		}
	})
}
