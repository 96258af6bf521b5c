package quota

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func decodeYAML[T any](t *testing.T, text string) *T {
	t.Helper()
	value := new(T)
	if err := yaml.Unmarshal([]byte(text), value); err != nil {
		t.Fatal(err)
	}
	return value
}

func measureYAML(t *testing.T, plural, text string) usage {
	t.Helper()
	o := &kube.Object{Object: *decodeYAML[map[string]any](t, text)}
	return measureObject(plural, func() *kube.Object { return o })
}

func formatAmounts(amounts corev1.ResourceList) string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(amounts)) {
		all = append(all, fmt.Sprintf("%s=%v", name, new(amounts[name])))
	}
	return strings.Join(all, " ")
}

func TestResourceOfALimit(t *testing.T) {
	for limit, want := range map[corev1.ResourceName]string{
		"pods":                             "pods",
		"limits.memory":                    "pods",
		"requests.example.com/gpu":         "pods",
		"secrets":                          "secrets",
		"count/deployments.apps":           "deployments.apps",
		"services.nodeports":               "services",
		"requests.storage":                 "persistentvolumeclaims",
		"a" + ofClass + "requests.storage": "persistentvolumeclaims",
	} {
		if got := resourceOf(limit); got != want {
			t.Errorf("%s limits %s, want %s", limit, got, want)
		}
	}
}

func TestMeasureObject(t *testing.T) {
	const (
		one     = "{resources: {requests: {cpu: '1'}}}"
		three   = "{resources: {requests: {cpu: '3'}}}"
		sidecar = "{restartPolicy: Always, resources: {requests: {cpu: '1'}}}"
	)
	podWith := func(cpu int) string { return fmt.Sprintf("count/pods=1 cpu=%d pods=1 requests.cpu=%[1]d", cpu) }
	serviceWith := func(more string) string { return "count/services=1 services=1 " + more }

	for _, c := range []struct{ name, plural, object, want string }{
		{"any kind", "jobs.batch", "{}", "count/jobs.batch=1"},
		{"an old kind", "secrets", "{}", "count/secrets=1 secrets=1"},
		{"containers add up", "pods", "spec: {containers: [" + one + "," + three + "]}", podWith(4)},
		{"an init container runs alone", "pods", "spec: {initContainers: [" + three + "], containers: [" + one + "]}", podWith(3)},
		{"a sidecar stays", "pods", "spec: {initContainers: [" + sidecar + "], containers: [" + one + "]}", podWith(2)},
		{"a sidecar before a step", "pods", "spec: {initContainers: [" + sidecar + "," + three + "], containers: [" + one + "]}", podWith(4)},
		{"a sidecar after a step", "pods", "spec: {initContainers: [" + three + "," + sidecar + "], containers: [" + one + "]}", podWith(3)},
		{"limits", "pods", "spec: {containers: [{resources: {limits: {memory: 1Gi}}}]}", "count/pods=1 limits.memory=1Gi pods=1"},
		{"a finished pod", "pods", "{spec: {containers: [" + one + "]}, status: {phase: Failed}}", "count/pods=1"},
		{"a plain service", "services", "spec: {ports: [{}]}", serviceWith("services.nodeports=0")},
		{"node ports", "services", "spec: {type: NodePort, ports: [{}, {}]}", serviceWith("services.nodeports=2")},
		{"a load balancer", "services", "spec: {type: LoadBalancer, ports: [{}, {}]}", serviceWith("services.loadbalancers=1 services.nodeports=2")},
		{
			"a load balancer without node ports", "services",
			"spec: {type: LoadBalancer, allocateLoadBalancerNodePorts: false, ports: [{}, {nodePort: 30000}]}",
			serviceWith("services.loadbalancers=1 services.nodeports=1"),
		},
		{
			"a claim", "persistentvolumeclaims", "spec: {storageClassName: a, resources: {requests: {storage: 2Gi}}}",
			"a" + ofClass + "persistentvolumeclaims=1 a" + ofClass + "requests.storage=2Gi " +
				"count/persistentvolumeclaims=1 persistentvolumeclaims=1 requests.storage=2Gi",
		},
	} {
		if got := formatAmounts(measureYAML(t, c.plural, c.object).amounts); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestScopes(t *testing.T) {
	pod := measureYAML(t, "pods", "spec: {priorityClassName: high, containers: [{resources: {requests: {cpu: '1'}}}]}")
	byClass := func(term string) string {
		return "scopeSelector: {matchExpressions: [{scopeName: PriorityClass, " + term + "}]}"
	}

	for spec, want := range map[string]bool{
		"": true,
		"scopes: [NotBestEffort, NotTerminating]":  true,
		"scopes: [NotBestEffort, Terminating]":     false,
		"scopes: [BestEffort]":                     false,
		byClass("operator: Exists"):                true,
		byClass("operator: DoesNotExist"):          false,
		byClass("operator: In, values: [high]"):    true,
		byClass("operator: In, values: [low]"):     false,
		byClass("operator: NotIn, values: [high]"): false,
		byClass("operator: NotIn, values: [low]"):  true,
	} {
		quota := decodeYAML[corev1.ResourceQuota](t, "spec: {"+spec+"}")
		if got := len(pod.under(quota).amounts) > 0; got != want {
			t.Errorf("%q counts the pod: %v", spec, got)
		}
	}
}

func TestChargeQuota(t *testing.T) {
	podWith := func(requests string) usage {
		return measureYAML(t, "pods", "spec: {containers: [{resources: {requests: {"+requests+"}}}]}")
	}

	for _, c := range []struct {
		name, used    string
		before, after usage
		wantUsed      string // if it is admitted
		wantCode      int32
	}{
		{name: "up to the limit", used: "cpu: 1", after: podWith("cpu: '1'"), wantUsed: "cpu=2"},
		{name: "beyond the limit", used: "cpu: 1", after: podWith("cpu: 1001m"), wantCode: http.StatusForbidden},
		{name: "without a request", used: "cpu: 0", after: podWith(""), wantCode: http.StatusForbidden},
		{name: "not counted yet", after: podWith("cpu: '1'"), wantCode: http.StatusTooManyRequests},
		{name: "growth", used: "cpu: 1", before: podWith("cpu: '1'"), after: podWith("cpu: '2'"), wantUsed: "cpu=2"},
		{name: "shrinking", used: "cpu: 5", before: podWith("cpu: '2'"), after: podWith("cpu: '1'"), wantUsed: "cpu=5"},
	} {
		quota := decodeYAML[corev1.ResourceQuota](t, "{spec: {hard: {cpu: 2}}, status: {used: {"+c.used+"}}}")
		change := &kube.Change{Type: &kube.Type{Plural: "pods"}}
		if c.before.amounts != nil {
			change.Old = &kube.Object{}
		}

		var used string
		var code int32
		if _, err := chargeQuota(change, quota, c.before, c.after); err != nil {
			code = kube.StatusOf(err).Code
		} else {
			used = formatAmounts(quota.Status.Used)
		}

		if used != c.wantUsed || code != c.wantCode {
			t.Errorf("%s: got %q and the status %d, want %q and %d", c.name, used, code, c.wantUsed, c.wantCode)
		}
	}
}

func TestAPodsOwnResourcesAndOverheadAreCharged(t *testing.T) {
	const small = "{resources: {limits: {memory: 1Mi}, requests: {memory: 1Mi}}}"
	for _, c := range []struct{ name, own, rest, want string }{
		{"they replace the sum", "limits: {memory: 8Mi}, requests: {memory: 2Mi}", "containers: [" + small + "]", "2Mi 8Mi []"},
		{"the containers' request stays", "limits: {memory: 8Mi}", "containers: [" + small + "]", "1Mi 8Mi []"},
		{"they suffice", "limits: {memory: 8Mi}", "containers: [{}]", "8Mi 8Mi []"},
		{"they bound a second container", "limits: {memory: 8Mi}", "containers: [" + small + ", {}]", "1Mi 8Mi []"},
		{"they lower nothing", "limits: {memory: 1Mi}, requests: {memory: 1}", "containers: [" + small + "," + small + "]", "2Mi 2Mi []"},
		{"a request raises the limit", "requests: {memory: 8Mi}", "containers: [" + small + "]", "8Mi 8Mi []"},
		{"zero is no limit", "limits: {memory: 0}, requests: {memory: 0}", "containers: [{}]", "0 0 [limits.memory]"},
		{"overhead", "", "overhead: {memory: 2Mi}, containers: [" + small + "]", "3Mi 3Mi []"},
		{"overhead is no limit", "requests: {memory: 1Mi}", "overhead: {memory: 2Mi}, containers: [{}]", "3Mi 0 [limits.memory]"},
	} {
		u := measureYAML(t, "pods", "spec: {resources: {"+c.own+"}, "+c.rest+"}")
		unsaid := slices.DeleteFunc(u.unsaid, func(name corev1.ResourceName) bool {
			return strings.HasSuffix(string(name), "cpu")
		})

		got := fmt.Sprint(new(u.amounts["requests.memory"]), new(u.amounts["limits.memory"]), unsaid)
		if got != c.want {
			t.Errorf("%s: the request, the limit and what is unsaid are %s, want %s", c.name, got, c.want)
		}
	}
}

func TestTheScopeOfAffinityAcrossNamespaces(t *testing.T) {
	const required = "{requiredDuringSchedulingIgnoredDuringExecution: [%s]}"
	const preferred = "{preferredDuringSchedulingIgnoredDuringExecution: [{podAffinityTerm: %s}]}"
	quota := decodeYAML[corev1.ResourceQuota](t, "spec: {scopes: [CrossNamespacePodAffinity]}")
	crosses := map[string]bool{"{}": false, "{namespaces: [a]}": true, "{namespaceSelector: {}}": true}

	for _, side := range []string{"podAffinity", "podAntiAffinity"} {
		for _, form := range []string{required, preferred} {
			for term, want := range crosses {
				affinity := side + ": " + fmt.Sprintf(form, term)
				pod := measureYAML(t, "pods", "spec: {containers: [{}], affinity: {"+affinity+"}}")
				if got := len(pod.under(quota).amounts) > 0; got != want {
					t.Errorf("a pod with %s is counted: %v", affinity, got)
				}
			}
		}
	}
}
