package certs

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestExpiryNamesTheCAThatIsDueBesideAFreshLeaf(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	leaf := &x509.Certificate{NotBefore: now, NotAfter: now.Add(day)}
	ca := &x509.Certificate{NotBefore: now.Add(-1000 * day), NotAfter: now.Add(20 * day)}

	if e := ChainExpiry(leaf, ca); !e.IsDue(now) || !e.IsCADue {
		t.Errorf("with an old CA: %+v", e)
	}

	ca.NotAfter = now.Add(1000 * day)
	if e := ChainExpiry(leaf, ca); e.IsDue(now) || e.IsCADue {
		t.Errorf("with a young CA: %+v", e)
	}
}
