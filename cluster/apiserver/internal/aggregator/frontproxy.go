package aggregator

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	privateName = "front-proxy"
	storeKey    = schema.Private + privateName

	clientName     = "front-proxy-client"
	clientLifetime = 7 * 24 * time.Hour
)

// configMapName is where extension servers read whom to trust.
var configMapName = kube.Name{Namespace: metav1.NamespaceSystem, Name: "extension-apiserver-authentication"}

// FrontProxy has the CA by which extension servers know the API servers. That is not the API's CA, since its holders
// may claim to be any user. It is replaced whenever the API's CA is. A FrontProxy is safe for concurrent use.
type FrontProxy struct {
	Keys       *pki.Keys
	Registry   *registry.Registry
	ConfigMaps *kube.Type
	Given      testmode.FrontProxy

	// mu is held while the replica is read, so that concurrent requests get one certificate, and share connections.
	mu         sync.Mutex
	client     *tls.Certificate // only in memory
	clientOf   raftstore.Revision
	clientMade time.Time
}

// storedCA has DER.
type storedCA struct {
	Certificate []byte `json:"certificate"`
	Key         []byte `json:"key"`
	// Authority is the KeyID of the pki.Authority that it was made for.
	Authority string `json:"authority"`
}

func (f *FrontProxy) openCA(ctx context.Context) (ca certs.CA, authority string, _ error) {
	var stored storedCA
	data, err := f.Keys.Vault.GetPrivate(ctx, privateName, raftstore.AtRevision(f.Keys.Store.Revision()))
	if err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err == nil {
		ca.Certificate, err = x509.ParseCertificate(stored.Certificate)
	}

	if err == nil {
		ca.Key, err = x509.ParseECPrivateKey(stored.Key)
	}
	if err != nil {
		return certs.CA{}, "", fmt.Errorf("opening the CA of the front proxy: %w", err)
	}

	return ca, stored.Authority, nil
}

// clientCertificate returns the same pointer until the CA is replaced, or half of the certificate's life is over.
func (f *FrontProxy) clientCertificate(ctx context.Context) (*tls.Certificate, error) {
	if f.Given.Certificate != nil {
		return f.Given.Certificate, nil
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	row, err := f.Keys.Store.Get(ctx, storeKey, raftstore.Local())
	if err != nil {
		return nil, fmt.Errorf("reading the CA of the front proxy: %w", err)
	}

	age := time.Now().Round(0).Sub(f.clientMade) // by the wall clock, like the certificate's period
	if f.clientOf == row.Mod && 0 <= age && age < clientLifetime/2 {
		return f.client, nil
	}

	ca, _, err := f.openCA(ctx)
	if err != nil {
		return nil, err
	}

	client, err := issueClient(ca)
	if err != nil {
		return nil, fmt.Errorf("issuing the certificate of the front proxy: %w", err)
	}

	f.client, f.clientOf, f.clientMade = client, row.Mod, time.Now()
	return client, nil
}

func issueClient(ca certs.CA) (*tls.Certificate, error) {
	key, err := certs.NewKey()
	if err != nil {
		return nil, err
	}

	template := x509.Certificate{
		Subject:               pkix.Name{CommonName: clientName},
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}

	der, err := ca.Sign(template, certs.From(time.Now(), pki.Skew, clientLifetime), key.Public())
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// KeepPublished is the controller that follows a rotation, and puts back a ConfigMap that is deleted or changed.
func (f *FrontProxy) KeepPublished(ctx context.Context) error {
	sources := &kube.View{
		Name:     "trust of extension servers",
		Prefixes: []string{pki.StoreKey, storeKey, schema.ConfigMaps + configMapName.String()},
	}

	return f.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		return []*kube.View{sources}, f.Publish(ctx)
	})
}

// Publish makes a CA unless there is one for the API's current CA, and writes the ConfigMap with both. The CA has a
// transaction of its own, so that a ConfigMap that cannot be written does not keep a former key in use.
func (f *FrontProxy) Publish(ctx context.Context) error {
	if err := f.ensureCA(ctx); err != nil {
		return fmt.Errorf("making the CA of the front proxy: %w", err)
	}

	seen, _ := f.Keys.Store.Get(ctx, storeKey, raftstore.Local()) // openCA has the same error
	ca, _, err := f.openCA(ctx)
	if err != nil {
		return err
	}

	authority, err := f.Keys.Current(ctx)
	if err != nil {
		return err
	}

	err = f.updateIfUnchanged(ctx, seen.Mod, func(tx *raftstore.Tx) error {
		return f.putConfigMap(tx, authority.PEM, certs.EncodeCertificate(ca.Certificate.Raw))
	})
	if err != nil {
		return fmt.Errorf("writing the ConfigMap %s: %w", configMapName, err)
	}

	return nil
}

// ensureCA also replaces a CA that cannot be opened, since extension servers follow the ConfigMap.
func (f *FrontProxy) ensureCA(ctx context.Context) error {
	seen, _ := f.Keys.Store.Get(ctx, storeKey, raftstore.Local()) // it may be missing
	_, madeFor, unopened := f.openCA(ctx)

	// The API's CA is read last, so that it is no older than the one that the other CA was made for.
	authority, err := f.Keys.Current(ctx)
	if err != nil {
		return err
	}
	if unopened == nil && madeFor == authority.TokenKey.KeyID {
		return nil
	}

	stored, err := generateCA(authority.TokenKey.KeyID)
	if err != nil {
		return err
	}

	return f.updateIfUnchanged(ctx, seen.Mod, func(tx *raftstore.Tx) error {
		return f.Keys.Vault.PutPrivateTx(tx, privateName, stored)
	})
}

// updateIfUnchanged does nothing if another server has written the CA meanwhile.
func (f *FrontProxy) updateIfUnchanged(
	ctx context.Context, seen raftstore.Revision, write func(*raftstore.Tx) error,
) error {
	rev, err := f.Keys.Store.Update(ctx, func(tx *raftstore.Tx) error {
		now, err := tx.Get(storeKey)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		if now.Mod != seen {
			return nil
		}
		return write(tx)
	})

	if err != nil {
		return err
	}

	return f.Keys.Store.WaitRevision(ctx, rev)
}

// generateCA returns a storedCA as JSON.
func generateCA(authority string) ([]byte, error) {
	key, err := certs.NewKey()
	if err != nil {
		return nil, err
	}

	keyDER, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}

	template := x509.Certificate{Subject: pkix.Name{CommonName: "clusterparts-front-proxy"}, MaxPathLenZero: true}
	ca, err := certs.NewCA(template, certs.Forever(), key, nil)
	if err != nil {
		return nil, err
	}

	return kube.Encode(storedCA{Certificate: ca.Certificate.Raw, Key: keyDER, Authority: authority}), nil
}

func (f *FrontProxy) putConfigMap(tx *raftstore.Tx, usersPEM, proxyPEM []byte) error {
	asList := func(item string) string { return string(kube.Encode([]string{item})) }
	data := map[string]string{
		"client-ca-file":                     string(usersPEM),
		"requestheader-client-ca-file":       string(proxyPEM),
		"requestheader-allowed-names":        asList(clientName),
		"requestheader-username-headers":     asList(userHeader),
		"requestheader-uid-headers":          asList(uidHeader),
		"requestheader-group-headers":        asList(groupHeader),
		"requestheader-extra-headers-prefix": asList(extraHeaderPrefix),
	}
	maps.Copy(data, f.Given.Published)

	return registry.EnsureTx(tx, f.ConfigMaps, configMapName, func(m *corev1.ConfigMap) bool {
		had := m.Data
		m.Data, m.BinaryData = data, nil
		return !maps.Equal(had, data)
	})
}
