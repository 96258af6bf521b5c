package workload

import (
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The canonical form is what identifies a template, so it must never change: that would replace pods. A reader that
// needs further defaults applies them after Set.Manifest has been encoded.

// templateDefaults has, as JSON, the values that mean the same as an absent field. The keys are paths without indexes.
var templateDefaults = map[string]string{
	"metadata":             "{}",
	"metadata.labels":      "{}",
	"metadata.annotations": "{}",

	"spec.restartPolicy":                 `"Always"`,
	"spec.terminationGracePeriodSeconds": "30",
	"spec.dnsPolicy":                     `"ClusterFirst"`,
	"spec.schedulerName":                 `"default-scheduler"`,
	"spec.serviceAccountName":            `"default"`,
	"spec.enableServiceLinks":            "true",
	"spec.preemptionPolicy":              `"PreemptLowerPriority"`,
	"spec.priority":                      "0",
	"spec.priorityClassName":             `""`,
	"spec.hostNetwork":                   "false",
	"spec.hostPID":                       "false",
	"spec.hostIPC":                       "false",
	"spec.securityContext":               "{}",
	"spec.affinity":                      "{}",
	"spec.nodeSelector":                  "{}",
	"spec.resources":                     "{}",
	"spec.tolerations.value":             `""`,

	"spec.volumes.configMap.defaultMode":                                   "420",
	"spec.volumes.secret.defaultMode":                                      "420",
	"spec.volumes.projected.defaultMode":                                   "420",
	"spec.volumes.downwardAPI.defaultMode":                                 "420",
	"spec.volumes.downwardAPI.items.fieldRef.apiVersion":                   `"v1"`,
	"spec.volumes.hostPath.type":                                           `""`,
	"spec.volumes.emptyDir.medium":                                         `""`,
	"spec.volumes.persistentVolumeClaim.readOnly":                          "false",
	"spec.volumes.projected.sources.downwardAPI.items.fieldRef.apiVersion": `"v1"`,
	"spec.volumes.projected.sources.serviceAccountToken.expirationSeconds": "3600",

	"container.terminationMessagePath":                 `"/dev/termination-log"`,
	"container.terminationMessagePolicy":               `"File"`,
	"container.stdin":                                  "false",
	"container.stdinOnce":                              "false",
	"container.tty":                                    "false",
	"container.securityContext":                        "{}",
	"container.resources":                              "{}",
	"container.resources.requests":                     "{}",
	"container.resources.limits":                       "{}",
	"container.ports.protocol":                         `"TCP"`,
	"container.volumeMounts.readOnly":                  "false",
	"container.env.value":                              `""`,
	"container.env.valueFrom.fieldRef.apiVersion":      `"v1"`,
	"container.env.valueFrom.resourceFieldRef.divisor": `"0"`,
	"container.lifecycle.preStop.httpGet.scheme":       `"HTTP"`,
	"container.lifecycle.postStart.httpGet.scheme":     `"HTTP"`,

	"probe.initialDelaySeconds": "0",
	"probe.timeoutSeconds":      "1",
	"probe.periodSeconds":       "10",
	"probe.successThreshold":    "1",
	"probe.failureThreshold":    "3",
	"probe.httpGet.scheme":      `"HTTP"`,
	"probe.httpGet.path":        `"/"`,
	"probe.grpc.service":        `""`,
}

// sharedPaths are the short paths of the types that occur in several places.
var sharedPaths = map[string]string{
	"spec.containers": "container", "spec.initContainers": "container",
	"container.readinessProbe": "probe", "container.livenessProbe": "probe", "container.startupProbe": "probe",
}

// canonicalizeTemplate removes from a pod template what the API server would add, and writes quantities in one way. A
// manifest and what kubectl get makes of it then have the same template. Values of the wrong type stay, for the reader
// to refuse.
func canonicalizeTemplate(value any, path string) {
	canonicalizeValue(value, append(make([]byte, 0, 256), path...))
}

// canonicalizeValue builds the paths of the members in the spare capacity of path.
func canonicalizeValue(value any, path []byte) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			canonicalizeValue(element, path)
		}
	case map[string]any:
		if short, ok := sharedPaths[string(path)]; ok {
			path = append(path[len(path):], short...)
		}
		canonicalizeObject(value, path)
	}
}

func canonicalizeObject(fields map[string]any, path []byte) {
	switch string(path) {
	case "spec":
		if alias := fields["serviceAccount"]; alias != nil && fields["serviceAccountName"] == nil {
			fields["serviceAccountName"] = alias
		}
		delete(fields, "serviceAccount")
	case "container":
		if image, _ := fields["image"].(string); fields["imagePullPolicy"] == defaultPullPolicy(image) {
			delete(fields, "imagePullPolicy")
		}
	case "container.resources.requests", "container.resources.limits", "spec.resources.requests",
		"spec.resources.limits":
		for name, quantity := range fields {
			fields[name] = canonicalQuantity(name, quantity)
		}
	}

	if len(path) > 0 {
		path = append(path, '.')
	}

	for name, field := range fields {
		at := append(path, name...) //nolint:gocritic // each member overwrites the path of the one before
		canonicalizeValue(field, at)
		byDefault, ok := templateDefaults[string(at)]
		if isNullOrEmptyList(field) || ok && isEncodedAs(field, byDefault, at[len(at):]) {
			delete(fields, name)
		}
	}
}

// isEncodedAs compares a value with the JSON of a default, and may overwrite the capacity of scratch.
func isEncodedAs(value any, byDefault string, scratch []byte) bool {
	if fields, isObject := value.(map[string]any); isObject && len(fields) > 0 { // no default has members
		return false
	}
	return string(manifest.AppendJSON(scratch, value)) == byDefault
}

func defaultPullPolicy(image string) string {
	name, _, hasDigest := strings.Cut(image, "@")
	_, tag, hasTag := strings.Cut(name[strings.LastIndex(name, "/")+1:], ":")
	if tag == "latest" || !hasTag && !hasDigest {
		return "Always"
	}
	return "IfNotPresent"
}

func canonicalQuantity(resource string, value any) any {
	text := quantityText(value)
	if milli, err := scheduler.ParseQuantity("cpu", text); err == nil && milli%1000 != 0 { // also the share of a device
		return scheduler.FormatQuantity("cpu", milli)
	}
	if n, err := scheduler.ParseQuantity(resource, text); err == nil {
		return scheduler.FormatQuantity(resource, n)
	}
	return value
}
