package builtin

import (
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func setWorkloadRules(t *kube.Type) {
	if check := workloadRules[t.Kind]; check != nil {
		t.Validate = check.validate
	}
}

var workloadRules = map[string]rule{
	"Pod":         satisfies("spec.volumes.*.projected.sources.*.podCertificate.maxExpirationSeconds", checkCertificateLifetime),
	"PodTemplate": podTemplate("template", "Always", "OnFailure", "Never"),

	"ReplicationController": setRules,
	"ReplicaSet":            appsRules,
	"DaemonSet":             appsRules,
	"Deployment":            appsRules,
	"StatefulSet":           allOf(appsRules, immutable("spec.serviceName spec.podManagementPolicy spec.volumeClaimTemplates")),
	"ControllerRevision":    allOf(required("data"), immutable("data"), atLeast("revision", 0)),
	"Job": allOf(jobSpec("spec"),
		immutable("spec.selector spec.completionMode spec.podFailurePolicy spec.successPolicy spec.backoffLimitPerIndex spec.managedBy"),
		when(is("spec.manualSelector", true), required("spec.selector"), labelSelector("spec.selector"),
			selectsTemplate),
		when(is("spec.completionMode", "NonIndexed"), immutable("spec.completions")),
		when(was("spec.suspend", false), immutable("spec.template"))),
	"CronJob":                 allOf(required("spec.schedule"), jobSpec("spec.jobTemplate.spec")),
	"HorizontalPodAutoscaler": allOf(required("spec.scaleTargetRef.kind spec.scaleTargetRef.name"), atLeast("spec.maxReplicas", 1)),
	"PodDisruptionBudget":     labelSelector("spec.selector"),
}

var (
	setRules = allOf(required("spec.selector"), selectsTemplate, podTemplate("spec.template", "Always"),
		atLeast("spec.replicas spec.minReadySeconds spec.revisionHistoryLimit", 0))
	appsRules = allOf(setRules, labelSelector("spec.selector"), immutable("spec.selector"))
)

// podTemplate asks for no image, since processes and functions have none.
func podTemplate(path string, restartPolicies ...string) rule {
	spec := path + ".spec."
	containers := spec + "containers.*.name " + spec + "initContainers.*.name "
	volumes := spec + "volumes.*.name"
	return allOf(
		required(spec+"containers"), required(containers+volumes),
		satisfies(containers+volumes, validation.IsDNS1123Label), unique(containers), unique(volumes),
		oneOf(spec+"restartPolicy", restartPolicies...),
		atEach(path+".metadata", func(at *field.Path, value any) field.ErrorList {
			meta := typedValue[metav1.ObjectMeta](value)
			return append(metavalidation.ValidateLabels(meta.Labels, at.Child("labels")),
				apivalidation.ValidateAnnotations(meta.Annotations, at.Child("annotations"))...)
		}),
	)
}

func jobSpec(path string) rule {
	return allOf(podTemplate(path+".template", "OnFailure", "Never"),
		atLeast(path+".parallelism "+path+".completions "+path+".backoffLimit", 0))
}

func selectsTemplate(_, o *kube.Object) field.ErrorList {
	written := valueAt(o, "spec.selector")
	if o.GetKind() == "ReplicationController" {
		written = map[string]any{"matchLabels": written}
	}

	selector, err := metav1.LabelSelectorAsSelector(typedValue[metav1.LabelSelector](written))
	has := typedValue[metav1.ObjectMeta](valueAt(o, "spec.template.metadata")).Labels
	if err == nil && !selector.Matches(labels.Set(has)) {
		return field.ErrorList{
			field.Invalid(field.NewPath("spec.template.metadata.labels"), has,
				"`selector` does not match template `labels`"),
		}
	}

	return nil
}

func checkCertificateLifetime(seconds int64) []string {
	const least, most, text = 3600, 91 * 24 * 3600, "if provided, maxExpirationSeconds must be %s %d"
	return append(unless(seconds >= least, text, ">=", least), unless(seconds <= most, text, "<=", most)...)
}
