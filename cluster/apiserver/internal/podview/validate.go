package podview

import (
	"cmp"
	"context"
	"maps"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const debugSubresource = "ephemeralcontainers"

type validator = func(context.Context, *kube.Change) field.ErrorList

// validateWith adds the rules for changes to those for a spec, which may be nil.
func validateWith(validateSpec validator) validator {
	validate := func(ctx context.Context, c *kube.Change) (errs field.ErrorList) {
		path := field.NewPath("spec")
		if c.Old != nil {
			old := kube.As[corev1.Pod](c.Old).Spec
			spec := kube.As[corev1.Pod](c.New).Spec
			if equality.Semantic.DeepEqual(old, spec) { // that of a row from Go need not be valid
				return nil
			}
			errs = validateSpecChange(path, &old, &spec, c.Subresource)
		} else if len(kube.Field[[]any](c.New, "spec", "ephemeralContainers")) > 0 {
			errs = append(errs, field.Forbidden(path.Child("ephemeralContainers"),
				"are added to a pod that exists, through its subresource"))
		}

		errs = append(errs, validateLenientFields(path, c.New)...)
		if len(errs) == 0 && validateSpec != nil {
			return validateSpec(ctx, c)
		}

		return errs
	}

	return func(ctx context.Context, c *kube.Change) field.ErrorList {
		return kube.Remember(c, validationStep{}, func() field.ErrorList { return validate(ctx, c) })
	}
}

type validationStep struct{}

var sysctlName = regexp.MustCompile(`^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$`)

// validateLenientFields checks what the reader of manifests lets through for the sake of stored rows.
func validateLenientFields(path *field.Path, o *kube.Object) (errs field.ErrorList) {
	if seconds, isSet := kube.Field[any](o, "spec", "activeDeadlineSeconds").(int64); isSet && seconds <= 0 {
		errs = append(errs, field.Invalid(path.Child("activeDeadlineSeconds"), seconds, "must be positive"))
	}

	seen := map[string]bool{}
	for i, element := range kube.Field[[]any](o, "spec", "securityContext", "sysctls") {
		members, _ := element.(map[string]any)
		name, _ := members["name"].(string)
		if len(name) > 253 || !sysctlName.MatchString(name) || seen[name] {
			errs = append(errs, field.Invalid(path.Child("securityContext", "sysctls").Index(i).Child("name"), name,
				"must be that of a kernel parameter, and unique"))
		}
		seen[name] = true
	}

	return errs
}

// validateSpecChange modifies old: it takes over what may change, and then nothing may differ.
func validateSpecChange(path *field.Path, old, spec *corev1.PodSpec, subresource string) (errs field.ErrorList) {
	forbid := func(name string, isBroken bool, rule string) {
		if isBroken {
			errs = append(errs, field.Forbidden(path.Child(name), rule))
		}
	}

	if subresource == ResizeSubresource {
		return validateResize(path, old, spec)
	}
	if subresource == debugSubresource {
		forbid("ephemeralContainers", len(missingFrom(spec.EphemeralContainers, old.EphemeralContainers)) > 0,
			"can only be added")
		return errs
	}

	was := old.ActiveDeadlineSeconds
	is := spec.ActiveDeadlineSeconds
	forbid("activeDeadlineSeconds", was != nil && (is == nil || *is > *was), "can only be set or lowered")
	forbid("tolerations", len(missingFrom(spec.Tolerations, old.Tolerations)) > 0, "can only be added")
	forbid("schedulingGates", len(missingFrom(old.SchedulingGates, spec.SchedulingGates)) > 0, "can only be removed")

	if len(old.SchedulingGates) > 0 {
		forbid("nodeSelector", !maps.Equal(union(spec.NodeSelector, old.NodeSelector), spec.NodeSelector),
			"can only gain labels")
		old.NodeSelector = spec.NodeSelector

		old.Affinity = cmp.Or(old.Affinity, &corev1.Affinity{})
		spec.Affinity = cmp.Or(spec.Affinity, &corev1.Affinity{})
		if a := old.Affinity.NodeAffinity; a == nil || a.RequiredDuringSchedulingIgnoredDuringExecution == nil {
			old.Affinity.NodeAffinity = spec.Affinity.NodeAffinity
		}
	}

	old.ActiveDeadlineSeconds = is
	old.Tolerations = spec.Tolerations
	old.SchedulingGates = spec.SchedulingGates
	for _, lists := range [][2][]corev1.Container{
		{old.Containers, spec.Containers},
		{old.InitContainers, spec.InitContainers},
	} {
		for i := range min(len(lists[0]), len(lists[1])) {
			lists[0][i].Image = lists[1][i].Image
		}
	}

	if !equality.Semantic.DeepEqual(old, spec) {
		errs = append(errs, field.Forbidden(path,
			"pod updates may not change fields other than the images, activeDeadlineSeconds, tolerations and schedulingGates"))
	}

	return errs
}

// missingFrom returns those of wanted that a list lacks.
func missingFrom[T any](list, wanted []T) []T {
	has := map[string]bool{}
	for _, element := range list {
		has[string(kube.Encode(element))] = true
	}
	return slices.DeleteFunc(slices.Clone(wanted), func(element T) bool { return has[string(kube.Encode(element))] })
}
