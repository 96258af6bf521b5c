package pki

import (
	"cmp"
	"crypto/x509"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheServingCertificateIsRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		data, err := generateAuthority()
		a, parseErr := parseAuthority(data)
		if err = cmp.Or(err, parseErr); err != nil {
			t.Fatal(err)
		}

		s, serials := &serving{}, map[string]bool{}
		for day := range 60 {
			host := []string{"api.example", "192.0.2.1"}[day/55]
			config, err := s.ensureCertificate(a, []string{host}, "")
			if err != nil {
				t.Fatal(err)
			}

			leaf := config.Certificates[0].Leaf
			time.Sleep(24 * time.Hour)
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: a.Pool, DNSName: host}); err != nil {
				t.Fatalf("day %d: %v", day, err)
			}

			serials[leaf.SerialNumber.String()] = true
		}

		if len(serials) != 7 {
			t.Errorf("%d certificates; want one for each ten days, and one for the new host", len(serials))
		}
	})
}
