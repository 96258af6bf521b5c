package podcheck

import (
	"encoding/json"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// The annotations that came before the fields of a security context.
const (
	appArmorPrefix = "container.apparmor.security.beta.kubernetes.io/"
	seccompPrefix  = "container.seccomp.security.alpha.kubernetes.io/"
	podSeccomp     = "seccomp.security.alpha.kubernetes.io/pod"
)

// checkPodAnnotations checks the annotations that have a meaning for Kubernetes.
func checkPodAnnotations(at place, annotations map[string]string, spec *corev1.PodSpec) {
	var containers names
	for key, value := range annotations {
		switch {
		case key == corev1.MirrorPodAnnotationKey:
			at.key(key).invalidIf(spec.NodeName == "", "a mirror pod needs spec.nodeName")
		case key == corev1.PodDeletionCost:
			at.key(key).matches(value, deletionCost)
		case key == corev1.TolerationsAnnotationKey && value != "":
			var all []corev1.Toleration
			err := json.Unmarshal([]byte(value), &all)
			at.invalidIf(err != nil, key+" must be a list of tolerations in JSON")
			each(at.in(key), all, checkToleration)
		case key == podSeccomp || strings.HasPrefix(key, seccompPrefix):
			at.in(key).matches(value, seccompAnnotation)
		case strings.HasPrefix(key, appArmorPrefix):
			if containers == nil {
				containers = containerNames(spec)
			}
			at.key(key).invalidIf(!containers[key[len(appArmorPrefix):]], "the pod has no such container")
			at.key(key).optional(value, profileAnnotation)
		}
	}
}

func deletionCost(text string) []string {
	_, err := strconv.ParseInt(text, 10, 32)
	return complainIf(err != nil || text[0] == '+' || text[0] == '0' && text != "0", "must be a 32-bit integer")
}

func profileAnnotation(text string) []string {
	isKnown := text == "runtime/default" || text == "unconfined" || strings.HasPrefix(text, "localhost/")
	return complainIf(!isKnown, "must be runtime/default, unconfined or localhost/PROFILE")
}

func seccompAnnotation(text string) []string {
	if file, isLocal := strings.CutPrefix(text, "localhost/"); isLocal {
		return descendingPath(file)
	}
	return profileAnnotation(strings.Replace(text, "docker/default", "runtime/default", 1))
}

func checkAnnotationUpdate(at place, old, now map[string]string) {
	for key := range labels.Merge(old, now) {
		if key == corev1.MirrorPodAnnotationKey || strings.HasPrefix(key, appArmorPrefix) {
			before, had := old[key]
			after, has := now[key]
			at.key(key).forbidIf(had != has || before != after, "may not be added, changed or removed")
		}
	}
}
