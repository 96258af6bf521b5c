package accounts

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// Admit is mutating admission. A new pod gets the pull secrets of its account, and shows the volume of its token, as
// clients and webhooks expect. A pod that passes no admission gets its token from its node.
func (a *Accounts) Admit(ctx context.Context, c *kube.Change) error {
	if c.Old != nil || c.Type.Group != "" {
		return nil
	}
	if c.Type.Kind == "Pod" {
		return a.admitPod(ctx, c)
	}
	return nil
}

// admitPod changes the pod in place, since converting it would take longer than all the rest of its admission.
func (a *Accounts) admitPod(ctx context.Context, c *kube.Change) error {
	name := cmp.Or(kube.Field[string](c.New, "spec", "serviceAccountName"),
		kube.Field[string](c.New, "spec", "serviceAccount"), defaultAccount)
	kube.SetField(c.New, name, "spec", "serviceAccountName")
	kube.SetField(c.New, name, "spec", "serviceAccount")

	account, err := storage.Derive(ctx, a.Registry.Store, a.Types.Kind("", "ServiceAccount"),
		kube.Name{Namespace: c.Name.Namespace, Name: name}, decodeAccount)
	switch {
	case err != nil:
		return err
	case account == nil && a.IsUnfurnished:
		return c.Forbid("error looking up service account %s/%s: serviceaccount %[2]q not found", c.Name.Namespace, name)
	case account == nil && (!a.HasTokens || name == defaultAccount): // without "default", the namespace is missing
		return nil
	case account == nil:
		return c.Forbid("serviceaccount %q not found", name)
	}

	spec := kube.Field[map[string]any](c.New, "spec")
	addPullSecrets(spec, account.ImagePullSecrets)

	isMounted, isSet := spec["automountServiceAccountToken"].(bool)
	if !isSet {
		isMounted = *cmp.Or(account.AutomountServiceAccountToken, new(true))
	}
	if a.HasTokens && isMounted {
		mountToken(spec)
	}

	return nil
}

func decodeAccount(found []*kube.Entry) *corev1.ServiceAccount {
	if len(found) == 0 {
		return nil
	}
	return kube.Typed[corev1.ServiceAccount](found[0])
}

// addPullSecrets leaves a pod alone that names pull secrets of its own.
func addPullSecrets(spec map[string]any, ofAccount []corev1.LocalObjectReference) {
	if own, _ := spec["imagePullSecrets"].([]any); len(own) > 0 {
		return
	}

	for _, secret := range ofAccount {
		if secret.Name != "" {
			appendItem(spec, "imagePullSecrets", map[string]any{"name": secret.Name})
		}
	}
}

const (
	tokenVolumePrefix = "kube-api-access-"
	tokenVolumeName   = tokenVolumePrefix + "token" // not random as in Kubernetes, so that equal pods stay equal
)

func mountToken(spec map[string]any) {
	// The volume exists if a webhook has added a container.
	existing := findText(spec["volumes"], "name", func(name string) bool {
		return strings.HasPrefix(name, tokenVolumePrefix)
	})

	isNeeded := false
	initial, _ := spec["initContainers"].([]any)
	regular, _ := spec["containers"].([]any)
	for _, item := range slices.Concat(initial, regular) {
		container, isObject := item.(map[string]any)
		if !isObject || findText(container["volumeMounts"], "mountPath", isTokenPath) != "" {
			continue
		}

		isNeeded = true
		appendItem(container, "volumeMounts", map[string]any{
			"name":      cmp.Or(existing, tokenVolumeName),
			"mountPath": authn.MountPath,
			"readOnly":  true,
		})
	}

	if isNeeded && existing == "" {
		appendItem(spec, "volumes", runtime.DeepCopyJSON(tokenVolume()))
	}
}

func isTokenPath(mountPath string) bool { return path.Clean(mountPath) == authn.MountPath }

// findText returns the first text that matches and that an object in a list has as a member, or "".
func findText(list any, member string, matches func(string) bool) string {
	items, _ := list.([]any)
	for _, item := range items {
		members, _ := item.(map[string]any)
		if text, _ := members[member].(string); matches(text) {
			return text
		}
	}

	return ""
}

func appendItem(members map[string]any, list string, item map[string]any) {
	items, _ := members[list].([]any)
	members[list] = append(slices.Clip(items), item)
}

var tokenVolume = sync.OnceValue(func() map[string]any {
	namespace := corev1.DownwardAPIVolumeFile{
		Path:     "namespace",
		FieldRef: &corev1.ObjectFieldSelector{APIVersion: "v1", FieldPath: "metadata.namespace"},
	}
	files := &corev1.ProjectedVolumeSource{DefaultMode: new(int32(0o644)), Sources: []corev1.VolumeProjection{
		{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token", ExpirationSeconds: new(int64(3607))}},
		{ConfigMap: &corev1.ConfigMapProjection{LocalObjectReference: corev1.LocalObjectReference{Name: rootCA}, Items: []corev1.KeyToPath{{Key: "ca.crt", Path: "ca.crt"}}}},
		{DownwardAPI: &corev1.DownwardAPIProjection{Items: []corev1.DownwardAPIVolumeFile{namespace}}},
	}}

	return kube.From(&corev1.Volume{Name: tokenVolumeName, VolumeSource: corev1.VolumeSource{Projected: files}}).Object
})
