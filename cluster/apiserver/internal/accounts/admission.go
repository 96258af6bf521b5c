package accounts

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Admit is mutating admission. A pod that is created through the API shows the volume of its token, as clients and
// webhooks expect. Any other pod gets that from its node.
func (a *Accounts) Admit(ctx context.Context, c *kube.Change) error {
	if c.Old != nil || c.Type.Group != "" {
		return nil
	}
	if c.Type.Kind == "Pod" {
		return a.admitPod(ctx, c)
	}
	return nil
}

func (a *Accounts) admitPod(ctx context.Context, c *kube.Change) error {
	name := cmp.Or(kube.Field[string](c.New, "spec", "serviceAccountName"),
		kube.Field[string](c.New, "spec", "serviceAccount"), defaultAccount)
	kube.SetField(c.New, name, "spec", "serviceAccountName")
	kube.SetField(c.New, name, "spec", "serviceAccount")

	if !a.HasTokens {
		return nil
	}
	if err := a.Registry.Sync(ctx); err != nil {
		return err
	}

	e, err := a.Registry.Read(ctx, a.Types.Kind("", "ServiceAccount").View, kube.Name{
		Namespace: c.Name.Namespace,
		Name:      name,
	})
	if err != nil || e == nil && name == defaultAccount { // then the namespace is missing, which is the better error
		return err
	}
	if e == nil {
		return c.Forbid("serviceaccount %q not found", name)
	}

	pod := kube.As[corev1.Pod](c.New)
	ofAccount := kube.Typed[corev1.ServiceAccount](e).AutomountServiceAccountToken
	if *cmp.Or(pod.Spec.AutomountServiceAccountToken, ofAccount, new(true)) {
		mountToken(&pod.Spec)
		c.New = kube.From(pod)
	}

	return nil
}

func mountToken(spec *corev1.PodSpec) {
	const prefix = "kube-api-access-"
	name, isNeeded := prefix+"token", false // not random as in Kubernetes, so that equal pods stay equal

	existing := slices.IndexFunc(spec.Volumes, func(v corev1.Volume) bool { return strings.HasPrefix(v.Name, prefix) })
	if existing >= 0 { // a webhook has added a container
		name = spec.Volumes[existing].Name
	}

	for _, containers := range [][]corev1.Container{spec.InitContainers, spec.Containers} {
		for i, c := range containers {
			isAtUsualPath := func(m corev1.VolumeMount) bool { return path.Clean(m.MountPath) == authn.MountPath }
			if !slices.ContainsFunc(c.VolumeMounts, isAtUsualPath) {
				isNeeded = true
				containers[i].VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{
					Name:      name,
					MountPath: authn.MountPath,
					ReadOnly:  true,
				})
			}
		}
	}

	if !isNeeded || existing >= 0 {
		return
	}

	namespace := corev1.DownwardAPIVolumeFile{
		Path:     "namespace",
		FieldRef: &corev1.ObjectFieldSelector{APIVersion: "v1", FieldPath: "metadata.namespace"},
	}
	files := &corev1.ProjectedVolumeSource{DefaultMode: new(int32(0o644)), Sources: []corev1.VolumeProjection{
		{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token", ExpirationSeconds: new(int64(3607))}},
		{ConfigMap: &corev1.ConfigMapProjection{LocalObjectReference: corev1.LocalObjectReference{Name: rootCA}, Items: []corev1.KeyToPath{{Key: "ca.crt", Path: "ca.crt"}}}},
		{DownwardAPI: &corev1.DownwardAPIProjection{Items: []corev1.DownwardAPIVolumeFile{namespace}}},
	}}

	spec.Volumes = append(spec.Volumes, corev1.Volume{Name: name, VolumeSource: corev1.VolumeSource{Projected: files}})
}
