package podcheck

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation"
)

// The fields of a pod that the downward API gives to variables, and to files.
var (
	variableFields = []string{
		"metadata.name", "metadata.namespace", "metadata.uid", "spec.nodeName", "spec.serviceAccountName",
		"status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs",
	}
	fileFields = []string{
		"metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid",
	}
	// knownFields adds those that neither gets.
	knownFields = slices.Concat(variableFields, fileFields,
		[]string{"spec.restartPolicy", "spec.schedulerName", "status.phase"})
)

func (p *pod) checkVariable(at place, v *corev1.EnvVar) {
	at.in("name").required(v.Name, validation.IsRelaxedEnvVarName)
	from := v.ValueFrom
	if from == nil {
		return
	}

	at = at.in("valueFrom")
	sources := countTrue(from.FieldRef != nil, from.ResourceFieldRef != nil, from.ConfigMapKeyRef != nil,
		from.SecretKeyRef != nil, from.FileKeyRef != nil)
	at.invalidIf(sources != 1, "must have exactly one source, such as fieldRef or secretKeyRef")
	at.invalidIf(sources == 1 && v.Value != "", "cannot be set together with value")

	ifSet(at.in("resourceFieldRef"), from.ResourceFieldRef, checkResourceField)
	ifSet(at.in("fileKeyRef"), from.FileKeyRef, p.checkFileKey)
	if ref := from.FieldRef; ref != nil {
		checkObjectField(at.in("fieldRef"), ref, variableFields)
	}

	if ref := from.ConfigMapKeyRef; ref != nil {
		checkKeyReference(at.in("configMapKeyRef"), ref.Name, ref.Key)
	}
	if ref := from.SecretKeyRef; ref != nil {
		checkKeyReference(at.in("secretKeyRef"), ref.Name, ref.Key)
	}
}

func checkKeyReference(at place, name, key string) {
	at.in("name").matches(name, subdomain)
	at.in("key").required(key, validation.IsConfigMapKey)
}

func (p *pod) checkFileKey(at place, ref *corev1.FileKeySelector) {
	at.in("key").required(ref.Key, validation.IsRelaxedEnvVarName)
	at.in("path").required(ref.Path, noBacksteps)
	if source := p.findVolume(at.in("volumeName"), ref.VolumeName); source != nil {
		at.in("volumeName").invalidIf(source.EmptyDir == nil, "must name an emptyDir")
	}
}

func checkEnvSource(at place, s *corev1.EnvFromSource) {
	// Kubernetes lets these names end with a dash.
	name := func(text string) []string { return apivalidation.NameIsDNSSubdomain(text, true) }

	at.in("prefix").optional(s.Prefix, validation.IsRelaxedEnvVarName)
	if s.ConfigMapRef != nil {
		at.in("configMapRef.name").required(s.ConfigMapRef.Name, name)
	}
	if s.SecretRef != nil {
		at.in("secretRef.name").required(s.SecretRef.Name, name)
	}
}

func checkObjectField(at place, ref *corev1.ObjectFieldSelector, supported []string) {
	name, rest, _ := strings.Cut(ref.FieldPath, "['")
	key, hasKey := strings.CutSuffix(rest, "']")

	switch fieldPath := at.in("fieldPath"); {
	case ref.FieldPath == "":
		fieldPath.required("")
	case ref.APIVersion != "v1":
		fieldPath.invalid(ref.FieldPath, "is known only in the apiVersion v1")
	case hasKey && name == "metadata.labels":
		at.matches(key, labelKey)
	case hasKey && name == "metadata.annotations":
		at.matches(strings.ToLower(key), labelKey)
	case ref.FieldPath == "spec.host": // the field's first name
		oneOf(fieldPath, "spec.nodeName", supported...)
	case slices.Contains(knownFields, ref.FieldPath):
		oneOf(fieldPath, ref.FieldPath, supported...)
	default:
		invalidUnlessOneOf(fieldPath, ref.FieldPath, supported...)
	}
}

func checkResourceField(at place, ref *corev1.ResourceFieldSelector) {
	list, name, _ := strings.Cut(ref.Resource, ".")
	if list != "limits" && list != "requests" || !isHugePages(corev1.ResourceName(name)) {
		requireOneOf(at.in("resource"), ref.Resource, "limits.cpu", "limits.ephemeral-storage", "limits.memory",
			"requests.cpu", "requests.ephemeral-storage", "requests.memory")
	}

	switch divisor := ref.Divisor; {
	case divisor.IsZero():
	case name == "cpu":
		invalidUnlessOneOf(at.in("divisor"), divisor.String(), "1m", "1")
	case isContainerResource(corev1.ResourceName(name)):
		invalidUnlessOneOf(at.in("divisor"), divisor.String(),
			"1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei")
	}
}
