package podcheck_test

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const (
	container = "containers: [{name: a, image: a}]"
	selected  = "selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {" + container + "}}"
	ending    = "template: {spec: {restartPolicy: Never, " + container + "}}"
	indexed   = "completionMode: Indexed, completions: 4, parallelism: 4"
)

var (
	catalog    = builtin.NewCatalog()
	validSpecs = map[string]string{
		"Pod": container, "Deployment": selected, "StatefulSet": selected, "DaemonSet": selected, "Job": ending,
		"CronJob":                 "schedule: '@daily', jobTemplate: {spec: {" + ending + "}}",
		"HorizontalPodAutoscaler": "maxReplicas: 3, scaleTargetRef: {apiVersion: example.com/v1, kind: Site, name: a}",
	}
)

func findType(kind string) *kube.Type {
	return catalog[slices.IndexFunc(catalog, func(t *kube.Type) bool { return t.Kind == kind })]
}

// merge is that of a merge patch.
func merge(into, from map[string]any) {
	for name, value := range from {
		old, hadMap := into[name].(map[string]any)
		if members, isMap := value.(map[string]any); isMap && hadMap {
			merge(old, members)
		} else {
			into[name] = value
		}
	}
}

// newObject returns a valid object of the kind, with patches in YAML.
func newObject(t *testing.T, kind string, patches ...string) *kube.Object {
	t.Helper()

	o := findType(kind).Empty()
	for _, text := range append([]string{"metadata: {name: a}, spec: {" + validSpecs[kind] + "}"}, patches...) {
		var patch map[string]any
		if err := yaml.Unmarshal([]byte("{"+text+"}"), &patch); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		merge(o.Object, patch)
	}

	if unknown, err := findType(kind).Normalize(o); err != nil || len(unknown) > 0 {
		t.Fatalf("%s: %v, unknown fields %v", patches, err, unknown)
	}
	return o
}

// expectCauses compares the sorted causes, with their paths below a prefix.
func expectCauses(t *testing.T, c *kube.Change, name, prefix, want string) {
	t.Helper()

	var causes []string
	c.Type = findType(c.New.GetKind())
	for _, fault := range c.Type.Validate(t.Context(), c) {
		reason := strings.TrimPrefix(string(fault.Type), "FieldValue")
		causes = append(causes, reason+" "+strings.TrimPrefix(fault.Field, prefix))
	}

	slices.Sort(causes)
	if got := strings.Join(slices.Compact(causes), ", "); got != want {
		t.Errorf("%s with %s: %q; want %q", c.Type.Kind, name, got, want)
	}
}

func TestContainers(t *testing.T) {
	for _, row := range [][2]string{
		{"ports: [{name: http, containerPort: 80}], env: [{name: 1.a}]", ""},
		{"ports: [{name: a}, {name: a, containerPort: 1}]", "Duplicate ports[1].name, Required ports[0].containerPort"},
		{"env: [{name: A, valueFrom: {}}]", "Invalid env[0].valueFrom"},
		{"env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.labels}}}]", "NotSupported env[0].valueFrom.fieldRef.fieldPath"},
		{`env: [{name: A, valueFrom: {fieldRef: {fieldPath: "metadata.labels['a']"}}}]`, ""},
		{"envFrom: [{prefix: A}]", "Invalid envFrom"},
		{"volumeMounts: [{name: a, mountPath: /a, subPath: ../a}]", "Invalid volumeMounts.subPath, NotFound volumeMounts[0].name"},
		{"livenessProbe: {successThreshold: 2}", "Invalid livenessProbe.successThreshold, Required livenessProbe"},
		{"readinessProbe: {exec: {command: [a]}, grpc: {port: 1}}", "Forbidden readinessProbe.grpc"},
		{"lifecycle: {preStop: {sleep: {seconds: 31}}}", "Invalid lifecycle.preStop.sleep"},
		{"resources: {requests: {cpu: 1}, limits: {cpu: 0}}", "Invalid resources.requests"},
		{"resources: {requests: {example.com/gpu: 1}}", "Required resources.limits"},
		{"resources: {limits: {hugepages-2Mi: 3Mi}}", "Forbidden resources, Invalid resources.limits[hugepages-2Mi], Invalid resources.requests[hugepages-2Mi]"},
		{"resources: {claims: [{name: a}]}", "NotFound resources.claims[0]"},
		{"securityContext: {seccompProfile: {type: runtimeDefault}}", "NotSupported securityContext.seccompProfile.type"},
		{"securityContext: {privileged: true, allowPrivilegeEscalation: false}", "Invalid securityContext"},
		{"restartPolicyRules: [{action: Restart}]", "Required restartPolicy, Required restartPolicyRules[0].exitCodes"},
	} {
		pod := newObject(t, "Pod", "spec: {containers: [{name: a, image: a, "+row[0]+"}]}")
		expectCauses(t, &kube.Change{New: pod}, row[0], "spec.containers[0].", row[1])
	}
}

func TestSpecs(t *testing.T) {
	for _, row := range [][3]string{
		{"Pod", "initContainers: [{name: a}]", "Duplicate initContainers[0].name, Required initContainers[0].image"},
		{"Pod", "initContainers: [{name: b, image: b, lifecycle: {}}]", "Forbidden initContainers[0].lifecycle"},
		{"Pod", "initContainers: [{name: b, image: b, lifecycle: {}, restartPolicy: Always}]", ""},
		{"Pod", "volumes: [{name: a, emptyDir: {}, secret: {}}]", "Forbidden volumes[0].secret"},
		{"Pod", "volumes: [{name: a, ephemeral: {}}, {name: b, rbd: {image: a}}]", "Required volumes[0].ephemeral.volumeClaimTemplate, Required volumes[1].rbd.monitors"},
		{"Pod", "volumes: [{name: a, projected: {sources: [{secret: {name: a, items: [{key: a, path: a}, {key: b, path: a}]}}]}}]", "Invalid volumes[0].projected"},
		{"Pod", "dnsPolicy: None, hostname: A", "Invalid hostname, Required dnsConfig"},
		{"Pod", "tolerations: [{value: a}]", "Invalid tolerations[0].operator"},
		{"Pod", "nodeName: a, schedulingGates: [{name: a}]", "Forbidden nodeName"},
		{"Pod", "hostNetwork: true, securityContext: {sysctls: [{name: net.core.somaxconn}]}", "Invalid securityContext.sysctls[0].name"},
		{"Pod", "os: {name: windows}, securityContext: {fsGroup: 1, runAsNonRoot: true}", "Forbidden securityContext.fsGroup"},
		{"Pod", "resources: {limits: {cpu: 1}}, containers: [{name: a, image: a, resources: {requests: {cpu: 2}}}]", "Invalid resources.requests"},

		{"Deployment", "selector: {matchLabels: {a: c}}", "Invalid template.metadata.labels"},
		{"Deployment", "strategy: {type: Recreate, rollingUpdate: {}}", "Forbidden strategy.rollingUpdate"},
		{"Deployment", "strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 0%}}", "Invalid strategy.rollingUpdate.maxUnavailable"},
		{"DaemonSet", "updateStrategy: {rollingUpdate: {maxSurge: 1}}", "Invalid updateStrategy.rollingUpdate.maxSurge"},
		{"StatefulSet", "volumeClaimTemplates: [{metadata: {name: v}, spec: {accessModes: [ReadWriteOnce]}}], template: {spec: {containers: [{name: a, image: a, volumeMounts: [{name: v, mountPath: /v}]}]}}", "Required volumeClaimTemplates[0].spec.resources[storage]"},
		{"ReplicationController", "", "Required selector, Required template"},

		{"Job", "template: {spec: {restartPolicy: null}}", "Required template.spec.restartPolicy"},
		{"Job", "selector: {matchLabels: {a: b}}", "Invalid selector, Invalid template.metadata.labels"},
		{"Job", "managedBy: example.com/" + strings.Repeat("a", 60), "TooLong managedBy"},
		{"Job", indexed + ", successPolicy: {rules: [{succeededIndexes: '0,2-3', succeededCount: 3}]}", ""},
		{"Job", indexed + ", successPolicy: {rules: [{succeededIndexes: 2-4}]}", "Invalid successPolicy.rules[0].succeededIndexes"},
		{"Job", "podFailurePolicy: {rules: [{action: FailIndex}]}", "Invalid podFailurePolicy.rules[0], Invalid podFailurePolicy.rules[0].action"},
		{"CronJob", "timeZone: UTC", ""},
		{"CronJob", "schedule: TZ=UTC, timeZone: Local", "Invalid schedule, Invalid timeZone"},
		{"CronJob", "schedule: '60 * * * *', timeZone: Mars/Gale", "Invalid schedule, Invalid timeZone"},

		{"HorizontalPodAutoscaler", "", ""},
		{"HorizontalPodAutoscaler", "minReplicas: 0", "Forbidden metrics"},
		{"HorizontalPodAutoscaler", "minReplicas: 4, metrics: [{type: Pods}]", "Invalid maxReplicas, Required metrics[0].pods"},
		{"PodDisruptionBudget", "minAvailable: 101%, maxUnavailable: 1", "Invalid minAvailable, Invalid spec"},
	} {
		expectCauses(t, &kube.Change{New: newObject(t, row[0], "spec: {"+row[1]+"}")}, row[1], "spec.", row[2])
	}
}

func TestUpdates(t *testing.T) {
	const (
		gated    = "spec: {schedulingGates: [{name: a}], nodeSelector: {a: b}}"
		placed   = "spec: {template: {spec: {nodeSelector: {a: b}}}}"
		started  = "startTime: '2025-01-01T00:00:00Z'"
		failed   = "{type: FailureTarget, status: 'True'}, {type: Failed, status: 'True'}"
		complete = started + ", completionTime: '2025-01-02T00:00:00Z', conditions: [{type: SuccessCriteriaMet, status: 'True'}, {type: Complete, status: 'True'}"
	)

	for _, row := range []struct{ resource, old, patch, want string }{
		{"Pod", "", "spec: {containers: [{name: a, image: b}], activeDeadlineSeconds: 5, tolerations: [{key: a}]}", ""},
		{"Pod", "spec: {activeDeadlineSeconds: 4, tolerations: [{key: b}]}", "spec: {activeDeadlineSeconds: 5, tolerations: []}", "Forbidden spec.tolerations, Invalid spec.activeDeadlineSeconds"},
		{"Pod", "", gated, "Forbidden spec, Forbidden spec.schedulingGates[0].name"},
		{"Pod", gated, "spec: {schedulingGates: [], nodeSelector: {c: d}}", ""},
		{"Pod", gated, "spec: {nodeSelector: {a: c}}", "Invalid spec.nodeSelector"},
		{"Pod/resize", "", "spec: {containers: [{name: a, image: a, resources: {requests: {cpu: 1}}}]}", "Invalid spec"},
		{"Pod/ephemeralcontainers", "", "spec: {ephemeralContainers: [{name: b, image: b, targetContainerName: c}]}", "NotFound spec.ephemeralContainers[0].targetContainerName"},
		{"Pod/status", "", "status: {podIP: a}", "Invalid status.podIPs[0]"},
		{"Pod/status", "spec: {restartPolicy: Never}, status: {containerStatuses: [{name: a, state: {terminated: {}}}]}", "status: {containerStatuses: [{name: a}]}", "Forbidden status.containerStatuses[0].state"},

		{"Deployment", "spec: {template: {spec: {hostname: A}}}", "spec: {replicas: 2}", ""},
		{"Deployment", "spec: {template: {spec: {hostname: A}}}", "spec: {template: {spec: {hostname: B}}}", "Invalid spec.template.spec.hostname"},
		{"Deployment", "spec: {template: {spec: {containers: [{name: a}]}}}", "spec: {template: {spec: {containers: [{name: a}, {name: b}]}}}", "Required spec.template.spec.containers[1].image"},
		{"Deployment/status", "", "status: {readyReplicas: 1}", "Invalid status.readyReplicas"},
		{"StatefulSet", "", "spec: {serviceName: a}", "Invalid spec.serviceName"},

		{"Job", "", placed, "Invalid spec.template"},
		{"Job", "spec: {suspend: true}", placed, ""},
		{"Job", "spec: {suspend: true}, status: {" + started + "}", placed, "Invalid spec.template"},
		{"Job", "spec: {suspend: true}", "spec: {template: {spec: {hostname: a}}}", "Invalid spec.template"},
		{"Job", "spec: {" + indexed + "}", "spec: {completions: 2, parallelism: 2}", ""},
		{"Job", "spec: {" + indexed + "}", "spec: {completions: 2}", "Invalid spec.completions"},
		{"Job/status", "", "status: {" + complete + "]}", ""},
		{"Job/status", "", "status: {" + complete + ", " + failed + "]}", "Invalid status.conditions"},
		{"Job/status", "", "status: {active: 1, conditions: [" + failed + "]}", "Invalid status.active, Required status.startTime"},
		{"Job/status", "status: {failed: 2}", "status: {failed: 1}", "Invalid status.failed"},
		{"Job/status", "spec: {backoffLimitPerIndex: 1, " + indexed + "}", "status: {completedIndexes: 0-2, failedIndexes: '2'}", "Invalid status.failedIndexes"},
	} {
		kind, subresource, _ := strings.Cut(row.resource, "/")
		c := &kube.Change{Old: newObject(t, kind, row.old), New: newObject(t, kind, row.old, row.patch)}
		c.Subresource = subresource
		expectCauses(t, c, row.patch, "", row.want)
	}
}

func TestAPlannedPodAnswersOnlyForWhatAdmissionHasAdded(t *testing.T) {
	expectCauses(t, &kube.Change{
		Options: kube.Options{Draft: newObject(t, "Pod", "spec: {containers: [{name: a}]}")},
		New:     newObject(t, "Pod", "spec: {containers: [{name: Proxy, image: a}, {name: a}]}"),
	}, "a sidecar", "spec.", "Invalid containers[0].name")
}

func TestDefaultsOfAPodsOwnResources(t *testing.T) {
	pod := newObject(t, "Pod", `spec: {resources: {limits: {memory: 1Gi}}, initContainers: [
		{name: side, restartPolicy: Always, resources: {limits: {cpu: 1}}}, {name: once, resources: {limits: {cpu: 3}}}],
		containers: [{name: a, resources: {requests: {cpu: 1}, limits: {cpu: 5}}}]}`)

	const want = `{"limits":{"cpu":"6","memory":"1Gi"},"requests":{"cpu":"4","memory":"1Gi"}}`
	if got := kube.Encode(podcheck.PodResources(&kube.As[corev1.Pod](pod).Spec)); string(got) != want {
		t.Errorf("%s; want %s", got, want)
	}
}
