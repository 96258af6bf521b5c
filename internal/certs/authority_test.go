package certs_test

import (
	"crypto/tls"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

func TestContentsOfCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		describe := func(cert, key []byte, err error) string {
			if err != nil {
				t.Fatal(err)
			}

			pair, err := tls.X509KeyPair(cert, key)
			if err != nil {
				t.Fatal(err)
			}

			x := pair.Leaf
			return fmt.Sprintf("%s by %s, %s to %s, constraints %t, path %d, usage %d %v, %v %v",
				x.Subject, x.Issuer, x.NotBefore.Format(time.TimeOnly), x.NotAfter.Format(time.TimeOnly),
				x.BasicConstraintsValid, x.MaxPathLen, x.KeyUsage, x.ExtKeyUsage, x.DNSNames, x.IPAddresses)
		}

		a, err := certs.NewAuthority("ca", 2*time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		const leaf = "constraints false, path 0, usage 1 [serverAuth clientAuth], "
		for _, c := range []struct{ got, want string }{
			{describe(a.PEM()), "CN=ca by CN=ca, 23:50:00 to 02:00:00, constraints true, path 0, usage 96 [], [] []"},
			{
				describe(a.Issue("n1", time.Hour, "192.0.2.1", "a.example", "::1")),
				"CN=n1 by CN=ca, 23:50:00 to 01:00:00, " + leaf + "[n1 a.example] [192.0.2.1 ::1]",
			},
			{describe(a.Issue("old", -time.Hour)), "CN=old by CN=ca, 22:50:00 to 23:00:00, " + leaf + "[old] []"},
		} {
			if c.got != c.want {
				t.Errorf("got  %s\nwant %s", c.got, c.want)
			}
		}
	})
}
