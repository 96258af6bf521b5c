// Package podsecurity holds pods to the Pod Security Standards that the labels of their namespace ask for. The checks
// are Kubernetes' own.
package podsecurity

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

type admission struct {
	registry   *registry.Registry
	catalog    kube.Catalog
	namespaces *kube.Type
	admitsPods func(*raftstore.Tx, *kube.Change) bool
}

// Install adds it to admission. admitsPods reports whether the pods of a set will pass admission themselves.
func Install(r *registry.Registry, catalog kube.Catalog, admitsPods func(*raftstore.Tx, *kube.Change) bool) {
	a := admission{r, catalog, catalog.Kind("", "Namespace"), admitsPods}
	r.Validate = append(r.Validate, a.checkLabels)
	r.InTransaction = append(r.InTransaction, a.checkPod, a.warnOfRuntime)
}

var (
	privileged    = api.LevelVersion{Level: api.LevelPrivileged, Version: api.LatestVersion()}
	defaultPolicy = api.Policy{Enforce: privileged, Audit: privileged, Warn: privileged}
	evaluator     = sync.OnceValues(func() (policy.Evaluator, error) {
		return policy.NewEvaluator(policy.DefaultChecks(), nil)
	})
)

// checkPod is in the transaction, so it sees a label that another server has just written. As in Kubernetes, a set only
// gets a warning, and its pods are refused. But a set whose pods pass no admission is refused itself.
func (a admission) checkPod(tx *raftstore.Tx, c *kube.Change) error {
	path, hasPod := c.Type.PodPath()
	if !hasPod || c.Delete != nil || c.Subresource == "status" || c.Subresource == "resize" {
		return nil
	}

	r := kube.TxReader{Tx: tx}
	row, _ := r.Get(schema.Namespaces + c.Name.Namespace)
	if !schema.MayMention(row.Value, "pod-security.kubernetes.io") {
		return nil // most have no such label, and need not be decoded
	}

	namespace, err := a.namespaces.View.Read(r, kube.Name{Name: c.Name.Namespace})
	if err != nil {
		return err
	}
	if namespace == nil {
		return c.Forbid("the labels of its namespace cannot be read")
	}

	// A wrong label from Go enforces "restricted"
	levels, _ := api.PolicyToEvaluate(namespace.Meta.Labels, defaultPolicy)
	evaluate := func(level api.LevelVersion) error {
		return kube.Remember(c, level, func() error { return evaluatePod(level, podAt(c.New, path)) })
	}

	violation := evaluate(levels.Enforce)
	if violation != nil && runsSomethingNew(c, path) && (len(path) == 0 || !a.admitsPods(tx, c)) {
		return c.Forbid("violates %v", violation)
	}

	if violation == nil && levels.Warn != levels.Enforce {
		violation = evaluate(levels.Warn)
	}
	if violation != nil {
		c.Warnings.Addf("would violate %v", violation)
	}

	return nil
}

// runsSomethingNew is false for what it takes to wind up an object from before the label: its metadata, its replicas,
// its deadline.
func runsSomethingNew(c *kube.Change, path []string) bool {
	differs := func(path ...string) bool {
		return !reflect.DeepEqual(kube.Field[any](c.Old, path...), kube.Field[any](c.New, path...))
	}
	if len(path) > 0 {
		return differs(path...)
	}
	if differs("metadata", "annotations", workload.AnnotationHostPorts) {
		return true
	}

	return differs("spec", "containers") || differs("spec", "initContainers") || differs("spec", "ephemeralContainers")
}

func podAt(o *kube.Object, path []string) *corev1.PodTemplateSpec {
	pod := kube.As[corev1.PodTemplateSpec](&kube.Object{Object: kube.Field[map[string]any](o, path...)})
	// The checks go easy on Windows, which a pod does not get by asking. They also go easy on a user namespace, but a
	// pod that asks for one does not start without it.
	pod.Spec.OS = nil
	return pod
}

// evaluatePod has Kubernetes' words, which people search for.
func evaluatePod(level api.LevelVersion, pod *corev1.PodTemplateSpec) error {
	checks, err := evaluator()
	if err != nil {
		return err
	}

	results := checks.EvaluatePod(level, &pod.ObjectMeta, &pod.Spec)
	lacksImage := func(c corev1.Container) bool { return c.Image == "" }
	if level.Level != api.LevelPrivileged && slices.ContainsFunc(pod.Spec.Containers, lacksImage) {
		results = append(results, policy.CheckResult{
			ForbiddenReason: "no image",
			ForbiddenDetail: "without one it would not run in a container",
		})
	}

	if level.Level != api.LevelPrivileged && pod.Annotations[workload.AnnotationHostPorts] != "" {
		results = append(results, policy.CheckResult{
			ForbiddenReason: "hostPort",
			ForbiddenDetail: "the annotation " + workload.AnnotationHostPorts + " asks for host ports",
		})
	}

	if result := policy.AggregateCheckResults(results); !result.Allowed {
		return fmt.Errorf("PodSecurity %q: %.4000s", level, result.ForbiddenDetail())
	}

	return nil
}

// checkLabels lets a namespace keep a wrong one that it has from Go.
func (a admission) checkLabels(ctx context.Context, c *kube.Change) error {
	if c.Type != a.namespaces || c.Delete != nil {
		return nil
	}

	var oldLabels map[string]string
	if c.Old != nil {
		oldLabels = c.Old.GetLabels()
	}

	old, oldErrs := api.PolicyToEvaluate(oldLabels, defaultPolicy)
	levels, errs := api.PolicyToEvaluate(c.New.GetLabels(), defaultPolicy)
	if len(errs) > 0 && !reflect.DeepEqual(errs, oldErrs) {
		return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, errs)
	}
	if levels.Audit.Level != api.LevelPrivileged {
		c.Warnings.Addf("the label %s has no effect in this cluster", api.AuditLevelLabel)
	}

	if c.Old == nil || levels.Enforce == old.Enforce || levels.Enforce.Level == api.LevelPrivileged {
		return nil
	}

	return a.warnOfExisting(ctx, c, levels.Enforce)
}

// warnOfExisting names each set, and one pod of each controller.
func (a admission) warnOfExisting(ctx context.Context, c *kube.Change, level api.LevelVersion) error {
	named := map[types.UID]bool{}
	for _, t := range a.catalog {
		path, hasPod := t.PodPath()
		if !hasPod {
			continue
		}

		all, err := a.registry.List(ctx, t.View, c.Name.Name)
		if err != nil {
			return err
		}

		for _, e := range all {
			owner := cmp.Or(metav1.GetControllerOfNoCopy(e.Meta), &metav1.OwnerReference{UID: e.Meta.UID}).UID
			if e.Derived || t.Kind == "Pod" && named[owner] {
				continue
			}

			if err := evaluatePod(level, podAt(e.Object(), path)); err != nil {
				named[owner] = true
				c.Warnings.Addf("%s %s goes on running, and violates %v", t.Kind, e.Meta.Name, err)
			}
		}
	}

	return nil
}

// warnOfRuntime is for a cluster that gives each pod more than it asks for.
func (a admission) warnOfRuntime(tx *raftstore.Tx, c *kube.Change) error {
	if c.Type != a.namespaces || c.Delete != nil {
		return nil
	}
	if levels, _ := api.PolicyToEvaluate(c.New.GetLabels(),
		defaultPolicy); levels.Enforce.Level == api.LevelPrivileged {
		return nil
	}

	row, _ := tx.Get(schema.Settings) // an error of the store also fails the transaction
	if settings, _ := schema.DecodeAgreed(row.Value); !settings.Runtime.Namespaces {
		c.Warnings.Addf("Pod Security checks only what pods ask for: this cluster does not run them in containers with a network of their own")
	}

	return nil
}
