package garbage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// CheckClaimRetention is validating admission. A StatefulSet with the retention policy Delete takes the claims that
// have the names of its own, and the cluster's leader deletes them without admission. So a user may put an existing
// claim under such a policy only if admission would let that user delete the claim.
func (c *Collector) CheckClaimRetention(ctx context.Context, change *kube.Change) error {
	isStatefulSet := change.Type.Group == "apps" && change.Type.Kind == "StatefulSet"
	if !isStatefulSet || change.Delete != nil || change.User.Name == "" {
		return nil
	}

	before, after := retentionOf(change.Old), retentionOf(change.New)
	if !after.withSet && !after.onScaleDown {
		return nil
	}

	catalog, err := c.Registry.Catalog(ctx)
	if err != nil {
		return err
	}

	claimType := catalog.Kind("", "PersistentVolumeClaim")
	for _, template := range after.templates {
		claims, err := c.findEndangeredClaims(ctx, claimType, change, template, before, after)
		if err != nil {
			return fmt.Errorf("finding the claims of the StatefulSet %s: %w", change.Name, err)
		}

		err = registry.ForEach(claims, func(claim *kube.Entry) error {
			trial := kube.Options{User: change.User, DryRun: true}
			_, _, err := c.Registry.Delete(ctx, claimType, kube.NameOf(claim.Object()), trial, metav1.DeleteOptions{})
			return err
		})
		if errors.As(err, new(*apierrors.StatusError)) {
			return change.Forbid("its persistentVolumeClaimRetentionPolicy lets the cluster delete a claim that "+
				"exists, and a deletion is refused: %w", err)
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// retention says which claims a StatefulSet deletes.
type retention struct {
	withSet, onScaleDown bool
	templates            []string
	first, end           int // of the ordinals
}

// retentionOf takes nil for a set that does not exist.
func retentionOf(o *kube.Object) (r retention) {
	if o == nil {
		return r
	}

	const deletes = string(appsv1.DeletePersistentVolumeClaimRetentionPolicyType)
	r.withSet = kube.Field[string](o, "spec", "persistentVolumeClaimRetentionPolicy", "whenDeleted") == deletes
	r.onScaleDown = kube.Field[string](o, "spec", "persistentVolumeClaimRetentionPolicy", "whenScaled") == deletes
	r.first = int(kube.Field[int64](o, "spec", "ordinals", "start"))
	r.end = r.first + int(kube.Field[int64](o, "spec", "replicas"))

	for _, template := range kube.Field[[]any](o, "spec", "volumeClaimTemplates") {
		fields, _ := template.(map[string]any)
		r.templates = append(r.templates, kube.Field[string](&kube.Object{Object: fields}, "metadata", "name"))
	}

	return r
}

func (r retention) hasOrdinal(n int) bool { return r.first <= n && n < r.end }

// findEndangeredClaims returns the existing claims of a template that a change puts under the policy Delete. A new
// policy endangers all ordinals, since an adopted pod or an autoscaler can give the set any of them.
func (c *Collector) findEndangeredClaims(
	ctx context.Context, claimType *kube.Type, change *kube.Change, template string, before, after retention,
) (claims []*kube.Entry, _ error) {
	isNewPolicy := after.withSet && !before.withSet || after.onScaleDown && !before.onScaleDown ||
		!slices.Contains(before.templates, template)
	if !isNewPolicy && before.first <= after.first && after.end <= before.end {
		return nil, nil
	}

	prefix := keys.Claims + change.Name.Namespace + "/" + template + "-" + change.Name.Name + "-"
	for kv, err := range c.Store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
		if err != nil {
			return nil, err
		}

		ordinal, err := strconv.Atoi(strings.TrimPrefix(kv.Key, prefix))
		if err != nil || !isNewPolicy && (before.hasOrdinal(ordinal) || !after.hasOrdinal(ordinal)) {
			continue
		}

		claim, err := c.Registry.Read(ctx, claimType.View, kube.ParseName(strings.TrimPrefix(kv.Key, keys.Claims)))
		if err != nil {
			return nil, err
		}
		if claim != nil && (isNewPolicy || !isOwnedBy(claim.Object(), change.Old)) {
			claims = append(claims, claim)
		}
	}

	return claims, nil
}

func isOwnedBy(dependent, owner *kube.Object) bool {
	return slices.ContainsFunc(dependent.GetOwnerReferences(), func(ref metav1.OwnerReference) bool {
		return ref.UID == owner.GetUID()
	})
}
