package authn

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
)

// uidAttribute is Kubernetes' own.
var uidAttribute = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 57683, 2}

// DescribeCertificate returns the template for a user, whose Extra it has no place for.
func (i *Issuer) DescribeCertificate(ctx context.Context, u kube.User) (x509.Certificate, error) {
	subject := pkix.Name{CommonName: u.Name, Organization: u.Groups}
	revocation, err := i.lastRevocation(ctx, u.Name)
	if revocation > 0 {
		subject.SerialNumber = strconv.FormatUint(revocation, 10)
	}
	if u.UID != "" {
		subject.ExtraNames = []pkix.AttributeTypeAndValue{{Type: uidAttribute, Value: u.UID}}
	}
	return x509.Certificate{Subject: subject, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, err
}

// VerifyCertificate is for one whose key the client has proved to have.
func (i *Issuer) VerifyCertificate(ctx context.Context, cert *x509.Certificate) (*Credential, error) {
	sum := sha256.Sum256(cert.Raw)
	return i.verifyOnce(ctx, digest{sum: sum}, func(a *pki.Authority) (*Credential, error) {
		_, err := cert.Verify(x509.VerifyOptions{
			Roots:     a.Pool,
			KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		})
		if err != nil {
			return nil, invalid(err.Error())
		}

		c := &Credential{
			User: kube.User{Name: cert.Subject.CommonName, Groups: cert.Subject.Organization},
			Ends: cert.NotAfter,
		}

		c.User.Extra = map[string][]string{ExtraPrefix + "credential-id": {fmt.Sprintf("X509SHA256=%x", sum)}}
		c.revocation, _ = strconv.ParseUint(cert.Subject.SerialNumber, 10, 64) // none: from before any
		for _, attribute := range cert.Subject.Names {
			if attribute.Type.Equal(uidAttribute) {
				c.User.UID, _ = attribute.Value.(string)
			}
		}

		return c, nil
	})
}
