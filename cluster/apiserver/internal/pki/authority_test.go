package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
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

func TestContentsOfCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := must(parseAuthority(must(generateAuthority())))
		user, key, err := a.Issue(x509.Certificate{
			Subject:     pkix.Name{CommonName: "ann", Organization: []string{"admins"}},
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}, time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		if block, _ := pem.Decode(key); block.Type != "EC PRIVATE KEY" {
			t.Errorf("the key is a %q", block.Type)
		}

		for want, data := range map[string][]byte{
			"CN=clusterparts-api 1970-01-01 00:00:00 to 9999-12-31 23:59:59, CA true, path 0, usage 32 []":        a.PEM,
			"CN=ann,O=admins 1999-12-31 23:55:00 to 2000-01-01 01:00:00, CA false, path -1, usage 1 [clientAuth]": user,
		} {
			block, _ := pem.Decode(data)
			x := must(x509.ParseCertificate(block.Bytes))

			got := fmt.Sprintf("%s %s to %s, CA %t, path %d, usage %d %v",
				x.Subject, x.NotBefore.Format(time.DateTime), x.NotAfter.Format(time.DateTime),
				x.IsCA, x.MaxPathLen, x.KeyUsage, x.ExtKeyUsage)
			if got != want || !x.BasicConstraintsValid || x.SignatureAlgorithm != x509.ECDSAWithSHA256 {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		}
	})
}
