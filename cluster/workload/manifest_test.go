package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
	"sigs.k8s.io/yaml"
)

func yamlToJSON(t testing.TB, text string) json.RawMessage {
	t.Helper()
	data, err := yaml.YAMLToJSONStrict([]byte(text))
	if err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return data
}

// manifestText returns a manifest with further fields in its spec, in its pod's spec and in its container.
func manifestText(kind, spec, pod, container string) string {
	join := func(fields ...string) string {
		return "{" + strings.Join(slices.DeleteFunc(fields, func(s string) bool { return s == "" }), ", ") + "}"
	}

	version, selector, restart := "apps/v1", "selector: {matchLabels: {app: web}}", ""
	if strings.HasSuffix(kind, "Job") {
		version, selector, restart = "batch/v1", "", "restartPolicy: Never"
	}

	template := "template: {metadata: {labels: {app: web}}, spec: " +
		join(restart, pod, "containers: ["+join("name: web", container)+"]") + "}"
	if kind == "CronJob" {
		template = "schedule: '@daily', jobTemplate: {spec: {" + template + "}}"
	}

	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: web}, spec: %s}",
		version, kind, join(selector, template, spec))
}

func convertText(t *testing.T, text string) Set {
	t.Helper()
	s, err := FromManifest(yamlToJSON(t, text))
	if err != nil {
		t.Fatalf("%v\nin %s", err, text)
	}
	return s
}

func expectSameJSON(t *testing.T, what string, got, want any) {
	t.Helper()
	if g, w := encodeTree(got), encodeTree(want); string(g) != string(w) {
		t.Errorf("%s:\n got %s\nwant %s", what, g, w)
	}
}

const claimTemplateText = "volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}}}]"

func TestManifestDefaultsAndZeros(t *testing.T) {
	const quarter, minutes = Amount(percentZero + 25), 10 * time.Minute
	for _, c := range []struct {
		kind, spec string
		want       Set
	}{
		{"Deployment", "", Set{Replicas: 1, Strategy: RollingUpdate, MaxSurge: quarter, MaxUnavailable: quarter, History: 10, ProgressDeadline: minutes}},
		{
			"Deployment",
			"replicas: 0, revisionHistoryLimit: 0, progressDeadlineSeconds: 2147483647, paused: true, strategy: {rollingUpdate: {maxSurge: 0}}",
			Set{Paused: true, Strategy: RollingUpdate, MaxUnavailable: quarter, History: -1, ProgressDeadline: -1},
		},
		{
			"Deployment", "minReadySeconds: 5, strategy: {type: Recreate}",
			Set{Replicas: 1, Strategy: Recreate, MinReady: 5 * time.Second, History: 10, ProgressDeadline: minutes},
		},
		{"ReplicaSet", "replicas: 4", Set{Kind: Deployment, Replicas: 4, ProgressDeadline: -1}},
		{"StatefulSet", "", Set{Replicas: 1, Strategy: RollingUpdate, MaxUnavailable: 1, History: 10}},
		{
			"StatefulSet",
			"podManagementPolicy: Parallel, ordinals: {start: 3}, updateStrategy: {rollingUpdate: {partition: 2, maxUnavailable: 50%}}, " +
				"persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, " + claimTemplateText,
			Set{
				Replicas:                1,
				Strategy:                RollingUpdate,
				MaxUnavailable:          Percent(50),
				History:                 10,
				Unordered:               true,
				FirstOrdinal:            3,
				Partition:               2,
				DeleteClaimsOnScaleDown: true,
				Claims:                  []Claim{{Name: "data", Size: 1024}},
			},
		},
		{"DaemonSet", "", Set{Strategy: RollingUpdate, MaxUnavailable: 1, History: 10}},
		{"DaemonSet", "updateStrategy: {type: OnDelete, rollingUpdate: {maxUnavailable: 1}}", Set{Strategy: OnDelete, History: 10}},
		{"Job", "", Set{Completions: 1, Parallelism: 1, Retries: 6}},
		{"Job", "parallelism: 3, suspend: true", Set{Parallelism: 3, Retries: 6, Paused: true}},
		{
			"Job",
			"completions: 0, parallelism: 0, backoffLimit: 0, ttlSecondsAfterFinished: 0, activeDeadlineSeconds: 0",
			Set{Completions: -1, Parallelism: -1, TTL: 1, Deadline: 1},
		},
		{
			"Job", "completions: 5, completionMode: Indexed, backoffLimitPerIndex: 2",
			Set{
				Completions: 5,
				Parallelism: 1,
				Indexed:     true,
				Retries:     1<<31 - 1,
				Policy:      &JobPolicy{RetriesPerIndex: new(2)},
			},
		},
		{"CronJob", "", Set{Completions: 1, Parallelism: 1, Retries: 6, Schedule: "@daily", Concurrency: Allow, KeepSucceeded: 3, KeepFailed: 1}},
		{
			"CronJob",
			"timeZone: UTC, suspend: true, concurrencyPolicy: Forbid, startingDeadlineSeconds: 0, successfulJobsHistoryLimit: 0, failedJobsHistoryLimit: 0",
			Set{
				Completions:      1,
				Parallelism:      1,
				Retries:          6,
				Schedule:         "@daily",
				TimeZone:         "UTC",
				Paused:           true,
				Concurrency:      Forbid,
				StartingDeadline: 1,
				KeepSucceeded:    -1,
				KeepFailed:       -1,
			},
		},
	} {
		got := convertText(t, manifestText(c.kind, c.spec, "", ""))
		got.Pod, got.Manifest, got.Selector = (Pod{}), nil, nil
		if c.want.Kind == "" {
			c.want.Kind = Kind(c.kind)
		}
		expectSameJSON(t, c.kind+" "+c.spec, got, c.want)
	}
}

var richManifest = manifestText("Deployment", "laterField: 1", `
  terminationGracePeriodSeconds: 0, nodeSelector: {disk: ssd}, tolerations: [{key: spot, operator: Exists, laterField: 1}],
  initContainers: [{name: setup, resources: {requests: {memory: 2Ki}}}], priorityClassName: high,
  volumes: [{name: tmp, emptyDir: {}}, {name: files, persistentVolumeClaim: {claimName: files, readOnly: true}}]`, `
  image: web:1, workingDir: /srv, command: [web], args: ["$(URL)", "$$(URL)", "$(HOME)"], securityContext: {runAsUser: 7}, laterField: 1,
  env: [
    {name: EARLY, value: "$(IP)"}, {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}, {name: URL, value: "http://$(IP)"},
    {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}, {name: KEY, valueFrom: {secretKeyRef: {name: s, key: k}}}],
  ports: [{name: http, containerPort: 80}, {containerPort: 53, protocol: UDP}],
  resources: {requests: {cpu: 0.25}, limits: {cpu: 1, memory: 1Ki}}, lifecycle: {preStop: {sleep: {seconds: 3}}},
  readinessProbe: {httpGet: {port: http, path: ready, scheme: HTTPS, httpHeaders: [{name: A, value: b}]}, periodSeconds: 2},
  livenessProbe: {exec: {command: [check]}, failureThreshold: 5}, startupProbe: {grpc: {port: 81}}`)

func TestTemplateBecomesAPod(t *testing.T) {
	s := convertText(t, richManifest)
	want := Pod{
		Labels:  clusterparts.Labels{"app": "web"},
		Image:   "web:1",
		WorkDir: "/srv",
		Command: []string{"web", "http://$(POD_IP)", "$$(URL)", "$(HOME)"},
		Env:     map[string]string{"EARLY": "$$(IP)", "IP": "$(POD_IP)", "URL": "http://$(POD_IP)", "APP": "web"},
		Ports: []clusterparts.PodPort{
			{Name: "http", Port: 80, Protocol: clusterparts.TCP},
			{Port: 53, Protocol: clusterparts.UDP},
		},
		Claims:       []string{"files"},
		Grace:        1,
		StopDelay:    3 * time.Second,
		NodeSelector: clusterparts.Labels{"disk": "ssd"},
		Requests:     map[string]int64{"cpu": 250, "memory": 2048},
		Limits:       map[string]int64{"cpu": 1000, "memory": 1024},
		Readiness: &Probe{
			HTTP:    "/ready",
			Port:    "http",
			HTTPS:   true,
			Headers: map[string]string{"A": "b"},
			Period:  2 * time.Second,
		},
		Liveness:    &Probe{Command: []string{"check"}, Failures: 5},
		Startup:     &Probe{TCP: true, Port: "81", GRPC: new("")},
		Tolerations: []scheduler.Toleration{{Key: "spot", Operator: scheduler.OpExists}},
		Security:    Security{User: new(7), ReadOnlyClaims: []string{"files"}},
		EnvFrom:     []EnvSource{{Secret: "s", Key: "k", Name: "KEY"}},
		Volumes:     []Volume{{Name: "tmp"}},
		Container:   "web",
		Init: []Container{
			{
				Name:     "setup",
				Requests: map[string]int64{"memory": 2048},
				Security: Security{ReadOnlyClaims: []string{"files"}},
			},
		},
	}

	expectSameJSON(t, "the pod", s.Pod, want)
	unread := []string{"spec.laterField"}
	for path := range strings.FieldsSeq(`containers[0].env[4].valueFrom containers[0].laterField containers[0].securityContext
		containers[0].startupProbe.grpc initContainers priorityClassName tolerations[0].laterField volumes[0]
		volumes[1].persistentVolumeClaim.readOnly`) {
		unread = append(unread, "spec.template.spec."+path)
	}

	expectSameJSON(t, "unread", s.Unread, unread)
	n := strings.Count(string(s.Manifest), "laterField")
	if n != 2 || !strings.Contains(string(s.Manifest), `"emptyDir":{}`) {
		t.Errorf("the template has lost fields: %s", s.Manifest)
	}
}

func TestOnlyTheMeaningOfATemplateCounts(t *testing.T) {
	hashOf := func(pod, container string) string {
		s := convertText(t, manifestText("Deployment", "", pod, container))
		return s.templateHash()
	}

	plain := hashOf("", "image: web:1, resources: {limits: {cpu: 500m, memory: 1Gi}}")
	if hashOf("volumes: [], affinity: null, hostNetwork: false",
		"resources: {limits: {memory: 1024Mi, cpu: 0.5}, requests: {}}, image: web:1") != plain {
		t.Error("another spelling gives another template")
	}

	for _, change := range []string{"imagePullPolicy: Always", "laterField: {}", "tty: true"} {
		if hashOf("", "image: web:1, resources: {limits: {cpu: 500m, memory: 1Gi}}, "+change) == plain {
			t.Errorf("%s gives the same template", change)
		}
	}
}

const exportedJob = `
apiVersion: batch/v1
kind: Job
metadata:
  annotations: {kubectl.kubernetes.io/last-applied-configuration: "{}"}
  creationTimestamp: "2026-01-02T03:04:05Z"
  generation: 1
  labels: {job-name: web}
  managedFields: [{manager: kubectl, fieldsV1: {"f:spec": {}}}]
  name: web
  namespace: default
  resourceVersion: "812"
  uid: 6d5c
spec:
  backoffLimit: 6
  completionMode: NonIndexed
  completions: 1
  manualSelector: false
  parallelism: 1
  podReplacementPolicy: TerminatingOrFailed
  selector: {matchLabels: {batch.kubernetes.io/controller-uid: 6d5c}}
  suspend: false
  template:
    metadata:
      creationTimestamp: null
      labels: {app: web, batch.kubernetes.io/controller-uid: 6d5c, batch.kubernetes.io/job-name: web, controller-uid: 6d5c, job-name: web}
    spec:
      containers:
      - image: registry.example:5000/web
        imagePullPolicy: Always
        livenessProbe: {httpGet: {path: /, port: 80, scheme: HTTP}, failureThreshold: 3, periodSeconds: 10, successThreshold: 1, timeoutSeconds: 1}
        name: web
        resources: {}
        terminationMessagePath: /dev/termination-log
        terminationMessagePolicy: File
      dnsPolicy: ClusterFirst
      restartPolicy: Never
      schedulerName: default-scheduler
      securityContext: {}
      terminationGracePeriodSeconds: 30
status: {succeeded: 1, ready: 0}
`

const exportedPod = `
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: shop, uid: 91ab, labels: {app: db}, finalizers: [batch.kubernetes.io/job-tracking]}
spec:
  containers:
  - {name: db, image: "db:1", imagePullPolicy: IfNotPresent, volumeMounts: [{name: kube-api-access-x7k2p, mountPath: /var/run/secrets}]}
  enableServiceLinks: true
  hostname: db-0
  subdomain: db
  nodeName: far-away
  preemptionPolicy: PreemptLowerPriority
  priority: 0
  restartPolicy: Always
  serviceAccount: default
  serviceAccountName: default
  tolerations:
  - {effect: NoExecute, key: node.kubernetes.io/not-ready, operator: Exists, tolerationSeconds: 300}
  - {effect: NoExecute, key: node.kubernetes.io/unreachable, operator: Exists, tolerationSeconds: 300}
  volumes: [{name: kube-api-access-x7k2p, projected: {defaultMode: 420}}]
status: {phase: Running, podIP: 10.1.2.3}
`

func TestExportedManifestsNameNoNoise(t *testing.T) {
	written := convertText(t,
		manifestText("Job", "", "", "image: 'registry.example:5000/web', livenessProbe: {httpGet: {port: 80}}"))
	expectSameJSON(t, "the job", convertText(t, exportedJob), written)
	if written.Unread != nil || written.Pod.Labels["job-name"] != "web" {
		t.Errorf("unread %q, labels %v", written.Unread, written.Pod.Labels)
	}

	p, unread, err := PodFromManifest(yamlToJSON(t, exportedPod))
	if err != nil || unread != nil {
		t.Errorf("unread %q, %v", unread, err)
	}

	expectSameJSON(t, "the pod", p, Pod{
		Namespace: "shop",
		Name:      "db-0",
		Labels:    clusterparts.Labels{"app": "db"},
		Image:     "db:1",
		Service:   "db",
		Container: "db",
	})
}

func listFaultPaths(err error) (paths []string) {
	var v validator
	v.AddErrors("", err)
	for _, f := range v.Faults {
		paths = append(paths, f.Path)
	}
	return paths
}

func TestInvalidManifestsNameTheirFields(t *testing.T) {
	const pod, container = "spec.template.spec.", "spec.template.spec.containers[0]."
	deployment := manifestText("Deployment", "", "", "")
	doubling := "env: [{name: A, value: xxxxxxxx}" + strings.Repeat(", {name: A, value: $(A)$(A)}", 60) + "]"
	for text, want := range map[string]string{
		"[]":                                  "",
		"{kind: Secret, metadata: {name: a}}": "kind",
		strings.Replace(deployment, "apps/v1", "extensions/v1beta1", 1):                       "apiVersion",
		"{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: a}}":                         "spec.selector spec.template",
		strings.Replace(deployment, "{name: web}", "{generateName: web-}", 1):                 "metadata.name",
		strings.Replace(deployment, "{name: web}", "{name: "+strings.Repeat("a", 254)+"}", 1): "metadata.name",
		strings.Replace(deployment, "{labels: {app: web}}", "{labels: {app: api}}", 1):        "spec.template.metadata.labels",
		strings.Replace(deployment, "{matchLabels: {app: web}}", "{}", 1):                     "spec.selector",
		strings.Replace(manifestText("Job", "", "", ""), "restartPolicy: Never,", "", 1):      pod + "restartPolicy",
		strings.Replace(manifestText("CronJob", "", "", ""), "@daily", "61 * * * *", 1):       "spec.schedule",

		manifestText("Deployment", "replicas: '3', minReadySeconds: 600, paused: 1", "", ""):                     "spec.paused spec.progressDeadlineSeconds spec.replicas",
		manifestText("Deployment", "strategy: {rollingUpdate: {maxSurge: 0%, maxUnavailable: 0}}", "", ""):       "spec.strategy.rollingUpdate.maxUnavailable",
		manifestText("StatefulSet", "replica: 3, volumeClaimTemplate: [{}], servicename: a", "", "comamnd: [a]"): "spec.replica spec.servicename " + container + "comamnd spec.volumeClaimTemplate",

		manifestText("Deployment", "strategy: {type: Recreate, rollingUpdate: {}}", "", ""):      "spec.strategy.rollingUpdate",
		manifestText("DaemonSet", "updateStrategy: {rollingUpdate: {maxSurge: 1}}", "", ""):      "spec.updateStrategy.rollingUpdate.maxUnavailable",
		manifestText("StatefulSet", "serviceName: a.b", "", ""):                                  "spec.serviceName",
		manifestText("StatefulSet", strings.Replace(claimTemplateText, "1Ki", "big", 1), "", ""): "spec.volumeClaimTemplates[0].spec.resources.requests.storage",
		manifestText("Job", "parallelism: 2, completionMode: Indexed", "", ""):                   "spec.completions",
		manifestText("Job", "ttlSecondsAfterFinished: -1", "", ""):                               "spec.ttlSecondsAfterFinished",
		manifestText("CronJob", "timeZone: Mars/Olympus", "", ""):                                "spec.timeZone",
		manifestText("CronJob", "", "", "command: sleep"):                                        "spec.jobTemplate." + container + "command",
		manifestText("Deployment", "", "restartPolicy: Never", ""):                               pod + "restartPolicy",
		manifestText("Deployment", "", "tolerations: [{key: a, operator: Like}]", ""):            pod + "tolerations[0].operator",
		manifestText("Deployment", "", "", "ports: [{containerPort: 70000}]"):                    container + "ports[0].containerPort",
		manifestText("Deployment", "", "", "ports: [{containerPort: 1, name: A}]"):               container + "ports[0].name",
		manifestText("Deployment", "", "", "env: [{name: PORT, value: 80}]"):                     container + "env[0].value",
		manifestText("Deployment", "", "", doubling):                                             container + "env",
		manifestText("Deployment", "", "", "resources: {limits: {cpu: lots}}"):                   container + "resources.limits[cpu]",
		manifestText("Deployment", "", "", "resources: {limits: {cpu: 1}, requests: {cpu: 2}}"):  container + "resources.requests[cpu]",
		manifestText("Deployment", "", "", "livenessProbe: {periodSeconds: 1}"):                  container + "livenessProbe",
		manifestText("Deployment", "", "", "readinessProbe: {tcpSocket: {port: http}}"):          container + "readinessProbe.tcpSocket.port",

		autoscalerText("minReplicas: 0"):  "spec.metrics",
		autoscalerText("minReplicas: 10"): "spec.minReplicas",
		autoscalerText("metrics: [{type: Pods, pods: {metric: {name: a}, target: {type: Value}}}]"):                         "spec.metrics[0].pods.target.type spec.metrics[0].pods.target.value",
		autoscalerText("metrics: [{type: Pods, pods: {metric: {name: a}, target: {type: AverageValue, averageValue: 0}}}]"): "spec.metrics[0].pods",
		strings.Replace(autoscalerText(""), "Deployment", "DaemonSet", 1):                                                   "spec.scaleTargetRef.kind",
	} {
		_, err := UnreadFields(yamlToJSON(t, text))
		_, typed := errors.AsType[*clusterparts.FieldError](err)
		if !typed || strings.Join(listFaultPaths(err), " ") != want {
			t.Errorf("%s:\n%v\nwant faults at %q", text, err, want)
		}
	}
}

func autoscalerText(spec string) string {
	return "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, " +
		"spec: {scaleTargetRef: {kind: Deployment, name: web}, maxReplicas: 9, " + spec + "}}"
}

var richAutoscaler = autoscalerText(`minReplicas: 0, metrics: [
  {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 60}}},
  {type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: 300m}}},
  {type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 60}}},
  {type: Pods, pods: {metric: {name: "http:rate"}, target: {type: AverageValue, averageValue: 1500m}}},
  {type: External, external: {metric: {name: lag, selector: {matchLabels: {a: b}}}, target: {type: Value, value: 2k}}}],
  behavior: {scaleUp: {tolerance: 0, selectPolicy: Min, policies: [{type: Percent, value: 50, periodSeconds: 60}]},
    scaleDown: {stabilizationWindowSeconds: 0}}`)

func TestAutoscalerBecomesAutoscale(t *testing.T) {
	a, err := decodeAutoscaler(yamlToJSON(t, richAutoscaler))
	if err != nil || a.target != "Deployment/default/web" {
		t.Fatal(a.target, err)
	}

	s := a.applyToSet(Set{Pod: Pod{Requests: map[string]int64{"cpu": 500}}})
	expectSameJSON(t, "autoscale", s.Autoscale, Autoscale{
		Max: 9,
		Targets: []Target{
			{Metric: "cpu", Utilization: 60},
			{Metric: "cpu", PerPod: 300, Measured: true},
			{Metric: "http_rate", PerPod: 1.5},
			{Metric: "lag", Value: 2000},
		},
		Up:   ScalingRules{Tolerance: -1, Strictest: true, Rates: []ScalingRate{{Percent(50), time.Minute}}},
		Down: ScalingRules{Window: -1, Disabled: true},
	})

	expectSameJSON(t, "unread", s.Unread, []string{
		"HorizontalPodAutoscaler/default/web: the utilization of memory, which the pods do not request",
	})
}

func TestBudgetManifests(t *testing.T) {
	const all = "selector: {}, "
	for spec, want := range map[string]Budget{
		all + "minAvailable: 0": {MinAvailable: Percent(0)},
		all + "minAvailable: 2": {MinAvailable: 2},
		"maxUnavailable: 0":     {},
		all + "maxUnavailable: 30%, unhealthyPodEvictionPolicy: AlwaysAllow": {MaxUnavailable: Percent(30), AlwaysEvictUnready: true},
	} {
		b, unread, err := BudgetFromManifest(yamlToJSON(t,
			"{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: b}, spec: {"+spec+"}}"))
		want.Namespace, want.Name, want.Selector = "default", "b", b.Selector
		if err != nil || unread != nil || b != want ||
			b.Selector.Matches(clusterparts.Labels{LabelSet: "web"}) != strings.HasPrefix(spec, all) {
			t.Errorf("%s: %+v, %q, %v", spec, b, unread, err)
		}
	}
}

// replaceOneField gives the nth field of a manifest an odd value, which changes of single bytes seldom do. n counts
// from 1.
func replaceOneField(data []byte, n, choice int) []byte {
	var doc map[string]any
	if n == 0 || manifest.Decode(data, &doc) != nil {
		return data
	}

	odd := []any{
		nil, "", "x", -1, 0, 1.5, int64(1) << 62, true, []any{nil}, []any{1}, []any{map[string]any{}}, map[string]any{},
		map[string]any{"a": 1},
	}
	var visit func(any)
	visit = func(value any) {
		list, _ := value.([]any)
		for _, element := range list {
			visit(element)
		}

		fields, _ := value.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			n--
			if n == 0 {
				fields[name] = odd[choice%len(odd)]
			}
			visit(fields[name])
		}
	}

	visit(doc)
	return encodeTree(doc)
}

// FuzzManifests requires that each decoder gives a valid value or FieldErrors, the same each time, and that a canonical
// template is its own canonical form.
func FuzzManifests(f *testing.F) {
	for _, text := range []string{
		richManifest,
		richAutoscaler,
		exportedJob,
		exportedPod,
		manifestText("CronJob", "", "", ""),
		manifestText("DaemonSet", "", "", ""),
		manifestText("StatefulSet", claimTemplateText, "", ""),
		"{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: b}, spec: {minAvailable: 5%, selector: {matchLabels: {a: b}}}}",
		"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: c}, spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1}}}}",
	} {
		f.Add([]byte(yamlToJSON(f, text)), uint8(0), uint8(0))
		f.Add([]byte(yamlToJSON(f, text)), uint8(9), uint8(1))
	}

	f.Fuzz(func(t *testing.T, data []byte, field, value uint8) {
		data = replaceOneField(data, int(field), int(value))
		expectValid := func(err error, validate func() error) {
			_, typed := errors.AsType[*clusterparts.FieldError](err)
			if err != nil && !typed || err == nil && validate() != nil {
				t.Fatal(err, validate())
			}
		}

		p, _, err := PodFromManifest(data)
		expectValid(err, p.Validate)
		c, _, err := ClaimFromManifest(data)
		expectValid(err, c.Validate)
		b, _, err := BudgetFromManifest(data)
		expectValid(err, b.Validate)

		a, err := decodeAutoscaler(data)
		expectValid(err, func() error {
			v := newValidator(autoscalerKind, "")
			v.checkAutoscale(&a.Autoscale)
			return v.Err()
		})

		s, err := FromManifest(data)
		expectValid(err, s.Validate)
		if err != nil {
			return
		}

		restored, err := restoreTemplate(data, data)
		if again, _ := FromManifest(restored); err != nil || !reflect.DeepEqual(again, s) {
			t.Fatalf("%v: %+v, at first %+v", err, again, s)
		}

		var template map[string]any
		manifest.Decode(s.Manifest, &template)
		before := encodeTree(template)
		canonicalizeTemplate(template, "")
		if string(encodeTree(template)) != string(before) {
			t.Fatalf("%s becomes %s", before, encodeTree(template))
		}
	})
}
