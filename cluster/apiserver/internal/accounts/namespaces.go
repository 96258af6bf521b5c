// Package accounts keeps what pods need to reach the API: in each namespace an account and the authority's certificate,
// and the service default/kubernetes.
package accounts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	defaultAccount = "default"
	rootCA         = "kube-root-ca.crt"

	annotationDescription = "kubernetes.io/description"
	rootCADescription     = "The certificates with which pods verify the API server at kubernetes.default.svc."
)

// Accounts is safe for concurrent use.
type Accounts struct {
	Keys     *pki.Keys
	Registry *registry.Registry
	Types    kube.Catalog
	Logger   *slog.Logger
	// HasTokens means that the nodes give pods tokens.
	HasTokens bool
	// IsUnfurnished means that nothing gives a namespace its default account.
	IsUnfurnished bool
	// WritesSlice means that nothing mirrors the Endpoints of the service into an EndpointSlice.
	WritesSlice bool
	// Port is that of the service.
	Port int32
	// ClusterIP is the address of a new service. Default: any free address.
	ClusterIP string
}

// FurnishNew is admission in the transaction, so no client has to wait after it has created a namespace.
func (a *Accounts) FurnishNew(ctx context.Context, tx *raftstore.Tx, c *kube.Change) error {
	if c.Old != nil || c.Type.Kind != "Namespace" || c.Type.Group != "" {
		return nil
	}
	return a.furnishNamespace(ctx, tx, c.Name.Name)
}

func (a *Accounts) furnishNamespace(ctx context.Context, tx *raftstore.Tx, name string) error {
	authority, err := a.Keys.Current(ctx)
	if err != nil {
		return err
	}

	account := kube.Name{Namespace: name, Name: defaultAccount}
	keep := func(*corev1.ServiceAccount) bool { return false }
	if err := registry.EnsureTx(tx, a.Types.Kind("", "ServiceAccount"), account, keep); err != nil {
		return fmt.Errorf("writing the ServiceAccount %s: %w", account, err)
	}

	configMap := kube.Name{Namespace: name, Name: rootCA}
	err = registry.EnsureTx(tx, a.Types.Kind("", "ConfigMap"), configMap, func(m *corev1.ConfigMap) bool {
		isDescribed := m.Annotations[annotationDescription] != ""
		if !isDescribed {
			metav1.SetMetaDataAnnotation(&m.ObjectMeta, annotationDescription, rootCADescription)
		}

		had := m.Data
		m.Data = map[string]string{corev1.ServiceAccountRootCAKey: string(authority.PEM)}
		m.BinaryData = nil
		return !isDescribed || !maps.Equal(had, m.Data)
	})
	if err != nil {
		return fmt.Errorf("writing the ConfigMap %s: %w", configMap, err)
	}

	return nil
}

// KeepFurnished is the controller that puts back what is deleted or changed. It goes by keys, and so decodes no other
// ConfigMap.
func (a *Accounts) KeepFurnished(ctx context.Context) error {
	return followKeys(ctx, a.Keys.Store, pki.StoreKey, func(key string) error {
		if key == pki.StoreKey {
			return a.mendNamespaces(ctx)
		}

		for _, around := range [][2]string{
			{schema.Namespaces, ""},
			{authn.Accounts, "/" + defaultAccount},
			{schema.ConfigMaps, "/" + rootCA},
		} {
			if rest, isBelow := strings.CutPrefix(key, around[0]); isBelow && strings.HasSuffix(rest, around[1]) {
				return a.mendNamespace(ctx, strings.TrimSuffix(rest, around[1]))
			}
		}

		return nil
	})
}

// followKeys calls changed with first, and then with each key of the cluster's that changes.
func followKeys(ctx context.Context, store *raftstore.Store, first string, changed func(key string) error) error {
	from := store.Revision() + 1
	if err := changed(first); err != nil {
		return err
	}

	for batch, err := range store.History(ctx, raftstore.Range{Prefix: workload.Prefix, KeysOnly: true}, from) {
		if err != nil {
			return err
		}

		for _, change := range batch.Changes {
			if err := changed(change.KV.Key); err != nil {
				return err
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

func (a *Accounts) mendNamespaces(ctx context.Context) error {
	all, err := a.Registry.List(ctx, a.Types.Kind("", "Namespace").View, "")
	if err != nil {
		return fmt.Errorf("listing the namespaces: %w", err)
	}
	return registry.ForEach(all, func(e *kube.Entry) error { return a.mendNamespace(ctx, e.Meta.Name) })
}

func (a *Accounts) mendNamespace(ctx context.Context, name string) error {
	_, err := a.Keys.Store.Update(ctx, func(tx *raftstore.Tx) error {
		e, err := a.Types.Kind("", "Namespace").View.Read(kube.TxReader{Tx: tx}, kube.Name{Name: name})
		if e == nil || e.Meta.DeletionTimestamp != nil {
			return err
		}
		return a.furnishNamespace(ctx, tx, name)
	})

	if err != nil && kube.StatusOf(err).Code < http.StatusInternalServerError &&
		!errors.Is(err, raftstore.ErrConflict) {
		// Somebody has made the ConfigMap immutable, say. That must not hold up the other namespaces.
		a.Logger.Warn("a namespace does not get its default account and "+rootCA, "namespace", name, "error", err)
		return nil
	}

	return err
}
