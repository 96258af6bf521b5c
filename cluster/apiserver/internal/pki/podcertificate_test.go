package pki

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"testing"
)

func FuzzStubRequestAndChain(f *testing.F) {
	key, stub, err := NewStubRequest("ECDSAP384")
	if _, keyType, parseErr := ParseStubRequest(stub); err != nil || parseErr != nil || keyType != "ECDSAP384" {
		f.Fatal(keyType, err, parseErr)
	}

	leaf := &x509.Certificate{DNSNames: []string{"a.example"}}
	der, err := x509.CreateCertificate(rand.Reader, leaf, leaf, key.Public(), key)
	if err != nil {
		f.Fatal(err)
	}

	f.Add(stub, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	f.Fuzz(func(t *testing.T, stub []byte, text string) {
		key, _, _ := ParseStubRequest(stub)
		if chain, err := ParseChain(text, key); err == nil && (key == nil || len(chain) == 0) {
			t.Errorf("a chain of %d is accepted for the key %v", len(chain), key)
		}
	})
}
