// Package certificate makes a self-signed certificate for a test's server.
package certificate

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"time"

	"example.com/released/internal/check"
)

// Write writes tls.crt and tls.key into the working directory, and returns what a client must trust.
func Write(addrs ...string) *x509.CertPool {
	template := &x509.Certificate{NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true}
	for _, addr := range addrs {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(addr))
	}

	key := check.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	signed := check.Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	writePEM("tls.crt", "CERTIFICATE", signed)
	writePEM("tls.key", "PRIVATE KEY", check.Must(x509.MarshalPKCS8PrivateKey(key)))

	roots := x509.NewCertPool()
	roots.AddCert(check.Must(x509.ParseCertificate(signed)))

	return roots
}

func writePEM(file, kind string, data []byte) {
	check.Nil(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: data}), 0o600))
}
