package accounts

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// TokenSecrets fills the Secrets of the type kubernetes.io/service-account-token, and deletes them with their accounts.
// It is a controller and not admission, or the answer to a creation would give the token to a user who may not read
// Secrets.
type TokenSecrets struct {
	Issuer   *authn.Issuer
	Registry *registry.Registry
	Types    kube.Catalog
	Logger   *slog.Logger
}

// Check is validating admission. It tells the creator of such a Secret what would keep the Secret empty.
func (s *TokenSecrets) Check(_ context.Context, c *kube.Change) error {
	isSecret := c.Type.Group == "" && c.Type.Kind == "Secret"
	if !isSecret || c.Old != nil || c.New.Object["type"] != string(corev1.SecretTypeServiceAccountToken) {
		return nil
	}

	switch {
	case c.New.GetAnnotations()[corev1.ServiceAccountNameKey] == "":
		path := field.NewPath("metadata", "annotations").Key(corev1.ServiceAccountNameKey)
		return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, field.ErrorList{field.Required(path, "")})
	case kube.Field[string](c.New, "data", corev1.ServiceAccountTokenKey) != "":
		c.Warnings.Addf("the Secret keeps the token that it has; leave out data.token to get one of this cluster")
	case kube.Field[bool](c.New, "immutable"):
		c.Warnings.Addf("an immutable Secret gets no token")
	}

	return nil
}

// Keep is the controller. It goes by keys, and decrypts no Secret of another type.
func (s *TokenSecrets) Keep(ctx context.Context) error {
	known := map[kube.Name]bool{}
	return followKeys(ctx, s.Issuer.Store, pki.StoreKey, func(key string) error {
		key = strings.TrimPrefix(key, storage.SidePrefix)
		if name, isSecret := strings.CutPrefix(key, schema.Secrets); isSecret {
			return s.noteSecret(ctx, kube.ParseName(name), known)
		}

		if account, isAccount := strings.CutPrefix(key, authn.Accounts); isAccount {
			return s.mendSecrets(ctx, known, kube.ParseName(account).Namespace)
		}

		if account, isRevoked := strings.CutPrefix(key, authn.RevokedPrefix+authn.AccountPrefix); isRevoked {
			namespace, _, _ := strings.Cut(account, ":")
			return s.mendSecrets(ctx, known, namespace)
		}

		if key == pki.StoreKey {
			return s.noteAllSecrets(ctx, known)
		}

		return nil
	})
}

// mayBeTokenSecret relies on the type of a Secret not being encrypted.
func mayBeTokenSecret(row raftstore.KV) bool {
	return schema.MayMention(row.Value, string(corev1.SecretTypeServiceAccountToken))
}

func (s *TokenSecrets) noteAllSecrets(ctx context.Context, known map[kube.Name]bool) error {
	for row, err := range s.Issuer.Store.Range(ctx, raftstore.Range{Prefix: schema.Secrets}, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("listing the Secrets: %w", err)
		}
		if mayBeTokenSecret(row) {
			known[kube.ParseName(strings.TrimPrefix(row.Key, schema.Secrets))] = true
		}
	}

	return s.mendSecrets(ctx, known, "")
}

func (s *TokenSecrets) noteSecret(ctx context.Context, name kube.Name, known map[kube.Name]bool) error {
	row, err := s.Issuer.Store.Get(ctx, schema.Secrets+name.String(), raftstore.Local())
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the Secret %s: %w", name, err)
	}

	if !mayBeTokenSecret(row) {
		delete(known, name)
		return nil
	}

	known[name] = true
	return s.mendSecrets(ctx, map[kube.Name]bool{name: true}, "")
}

// mendSecrets mends those of a namespace or, with "", all. A Secret that fails does not hold up the others.
func (s *TokenSecrets) mendSecrets(ctx context.Context, names map[kube.Name]bool, namespace string) (failed error) {
	for name := range names {
		if namespace != "" && name.Namespace != namespace {
			continue
		}

		switch err := s.mendSecret(ctx, name); {
		case err == nil:
		case kube.StatusOf(err).Code < http.StatusInternalServerError && !errors.Is(err, raftstore.ErrConflict):
			s.Logger.Warn("the Secret of a service account's token cannot be changed", "secret", name, "error", err)
		default:
			failed = cmp.Or(failed, fmt.Errorf("keeping the token in the Secret %s: %w", name, err))
		}
	}

	return failed
}

func (s *TokenSecrets) mendSecret(ctx context.Context, name kube.Name) error {
	e, err := s.Registry.Read(ctx, s.Types.Kind("", "Secret").View, name)
	secret := kube.Typed[corev1.Secret](e)
	if secret == nil || secret.Type != corev1.SecretTypeServiceAccountToken || secret.DeletionTimestamp != nil {
		return err
	}

	// A token that was not made for this Secret is somebody's data, such as a login to another cluster.
	token := string(secret.Data[corev1.ServiceAccountTokenKey])
	claimed := authn.ClaimedHolder(token)
	if token != "" && claimed.Secret.UID != secret.UID {
		return nil
	}

	account, err := s.findAccount(ctx, secret, claimed.Account)
	switch {
	case err != nil:
		return err
	case account != nil:
		return s.fillSecret(ctx, secret, account)
	case token != "":
		return s.deleteSecret(ctx, secret)
	}

	return nil // the account may follow, as when one file has both
}

// findAccount returns nil if the account is missing, or is a successor of the one that the Secret was for.
func (s *TokenSecrets) findAccount(
	ctx context.Context, secret *corev1.Secret, claimed authn.Ref,
) (*metav1.ObjectMeta, error) {
	name := kube.Name{Namespace: secret.Namespace, Name: secret.Annotations[corev1.ServiceAccountNameKey]}
	e, err := s.Registry.Read(ctx, s.Types.Kind("", "ServiceAccount").View, name)
	if e == nil || e.Meta.DeletionTimestamp != nil {
		return nil, err
	}

	for _, uid := range []string{secret.Annotations[corev1.ServiceAccountUIDKey], string(claimed.UID)} {
		if uid != "" && uid != string(e.Meta.UID) {
			return nil, nil
		}
	}

	return e.Meta, nil
}

func (s *TokenSecrets) deleteSecret(ctx context.Context, secret *corev1.Secret) error {
	how := metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &secret.ResourceVersion}}
	_, _, err := s.Registry.Delete(ctx, s.Types.Kind("", "Secret"), kube.NameOf(secret), kube.Options{}, how)
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil // its change starts the next round
	}
	return err
}

func (s *TokenSecrets) fillSecret(ctx context.Context, secret *corev1.Secret, account *metav1.ObjectMeta) error {
	authority, err := s.Issuer.Current(ctx)
	if err != nil {
		return err
	}

	token, err := s.ensureToken(ctx, secret, account)
	if err != nil {
		return err
	}

	data := map[string][]byte{}
	maps.Copy(data, secret.Data)
	data[corev1.ServiceAccountTokenKey] = []byte(token)
	data[corev1.ServiceAccountRootCAKey] = authority.PEM
	data[corev1.ServiceAccountNamespaceKey] = []byte(secret.Namespace)
	if maps.EqualFunc(data, secret.Data, bytes.Equal) && secret.Annotations[corev1.ServiceAccountUIDKey] != "" {
		return nil
	}

	t := s.Types.Kind("", "Secret")
	name := kube.NameOf(secret)
	_, err = s.Issuer.Store.Update(ctx, func(tx *raftstore.Tx) error {
		e, err := t.View.Read(kube.TxReader{Tx: tx}, name)
		if e == nil || e.Meta.ResourceVersion != secret.ResourceVersion {
			return err // its change starts the next round
		}

		return registry.EnsureTx(tx, t, name, func(stored *corev1.Secret) bool {
			stored.Data = data
			metav1.SetMetaDataAnnotation(&stored.ObjectMeta, corev1.ServiceAccountUIDKey, string(account.UID))
			return true
		})
	})

	return err
}

// ensureToken returns the Secret's token, or a new one if the Secret has none that is valid.
func (s *TokenSecrets) ensureToken(
	ctx context.Context, secret *corev1.Secret, account *metav1.ObjectMeta,
) (string, error) {
	token := string(secret.Data[corev1.ServiceAccountTokenKey])
	if _, err := s.Issuer.VerifyToken(ctx, token, s.Issuer.URL); !errors.Is(err, authn.ErrInvalid) {
		return token, err
	}

	return s.Issuer.StoredToken(ctx, authn.Holder{
		Namespace: secret.Namespace,
		Account:   authn.Ref{Name: account.Name, UID: account.UID},
		Secret:    authn.Ref{Name: secret.Name, UID: secret.UID},
	})
}
