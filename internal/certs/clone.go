package certs

import (
	"crypto/tls"
	"slices"
)

// Clone returns a copy of a certificate that shares only PrivateKey and Leaf, which crypto/tls treats as immutable.
func Clone(c tls.Certificate) tls.Certificate {
	c.Certificate, c.SignedCertificateTimestamps = cloneEach(c.Certificate), cloneEach(c.SignedCertificateTimestamps)
	c.OCSPStaple = slices.Clone(c.OCSPStaple)
	c.SupportedSignatureAlgorithms = slices.Clone(c.SupportedSignatureAlgorithms)
	return c
}

func cloneEach(all [][]byte) [][]byte {
	all = slices.Clone(all)
	for i := range all {
		all[i] = slices.Clone(all[i])
	}
	return all
}
