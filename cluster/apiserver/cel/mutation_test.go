package cel_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

const (
	mutatingPolicies = registration + "mutatingadmissionpolicies"
	mutatingBindings = registration + "mutatingadmissionpolicybindings"

	pods = namespaces + "/default/pods"
	aPod = `{metadata: {name: p, labels: {app: web}}, spec: {containers: [{name: c, image: i, args: [a], env: [{name: A, value: a}]}]}}`
)

func configuration(expression string) string {
	return fmt.Sprintf("{patchType: ApplyConfiguration, applyConfiguration: {expression: %q}}", expression)
}

func jsonPatch(expression string) string {
	return fmt.Sprintf("{patchType: JSONPatch, jsonPatch: {expression: %q}}", expression)
}

func mutating(mutations ...string) string {
	return "mutations: [" + strings.Join(mutations, ", ") + "]"
}

func applying(expression string) string { return mutating(configuration(expression)) }

func withReinvocation(spec string) string {
	if strings.Contains(spec, "reinvocationPolicy") {
		return spec
	}
	return "reinvocationPolicy: Never, " + spec
}

// bindMutation makes a policy and a binding with one name, in place of any earlier ones with that name.
func bindMutation(c *servertest.Client, name, policy string) {
	c.T.Helper()
	c.Try("DELETE", mutatingPolicies+"/"+name, "")
	c.Try("DELETE", mutatingBindings+"/"+name, "")
	c.Do("POST", mutatingPolicies, named(name, withReinvocation(policy)))
	c.Do("POST", mutatingBindings, named(name, "policyName: "+name))
}

func expectField(t *testing.T, a servertest.Answer, path, want string) {
	t.Helper()
	if got := a.At(path); got != want {
		t.Errorf("%s is %s, want %s", path, got, want)
	}
}

func TestMutations(t *testing.T) {
	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		for _, k := range []struct{ policy, path, want string }{
			{applying(`Object{metadata: Object.metadata{labels: {"by": request.userInfo.username}}}`), "metadata.labels", "map[app:web by:admin]"},
			{applying(`Object{spec: Object.spec{activeDeadlineSeconds: 60}}`), "spec.activeDeadlineSeconds", "60"},
			{
				applying(`Object{spec: Object.spec{containers: object.spec.containers.map(c, Object.spec.containers{name: c.name,
					env: [Object.spec.containers.env{name: "B", value: "b"}], resources: Object.spec.containers.resources{limits: {"cpu": "0.5"}}})}}`),
				"spec.containers.0.resources", "map[limits:map[cpu:500m] requests:map[cpu:500m]]",
			},
			{
				applying(`Object{spec: Object.spec{containers: [Object.spec.containers{name: "c", env: [Object.spec.containers.env{name: "B"}]}]}}`),
				"spec.containers.0.env.#", "2",
			},
			{
				applying(`Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: "proxy", image: "p:1", restartPolicy: "Always"}]}}`),
				"spec.initContainers.0.imagePullPolicy", "IfNotPresent",
			},
			{
				`variables: [{name: key, expression: "'a.example/' + object.metadata.name"}], ` +
					mutating(
						jsonPatch(`[JSONPatch{op: "add", path: "/metadata/labels/" + jsonpatch.escapeKey(variables.key), value: "b"}]`),
					),
				"metadata.labels", "map[a.example/p:b app:web]",
			},
			{
				mutating(jsonPatch(`[JSONPatch{op: "add", path: "/spec/containers/-", value: Object.spec.containers{name: "d", image: "i", args: ["b"]}},
					JSONPatch{op: "copy", from: "/spec/containers/0/args/0", path: "/spec/containers/1/args/-"}]`)),
				"spec.containers.1.args", "[b a]",
			},
			{mutating(jsonPatch(`[JSONPatch{op: "replace", path: "/spec/nodeSelector", value: {"a": "b"}}]`)), "spec.nodeSelector.a", "b"},
			{
				mutating(
					jsonPatch(`[JSONPatch{op: "remove", path: "/metadata/labels"}, JSONPatch{op: "test", path: "/kind", value: "Odd"}]`),
				),
				"metadata.labels.app", "web",
			},
			{mutating(jsonPatch("[]")), "metadata.labels.app", "web"},
			{mutating(jsonPatch(`[JSONPatch{op: "replace", path: "/metadata/namespace", value: "kube-system"}]`)), "metadata.namespace", "default"},
			{
				`variables: [{name: app, expression: object.metadata.labels.app}], ` + mutating(
					configuration(`Object{metadata: Object.metadata{labels: {"app": variables.app + "1"}}}`),
					configuration(`Object{metadata: Object.metadata{labels: {"app": variables.app + "2"}}}`)),
				"metadata.labels.app", "web12",
			},
			{`matchConditions: [{name: a, expression: "false"}], ` + applying(`Object{spec: Object.spec{hostname: "a"}}`), "spec.hostname", "<nil>"},
		} {
			bindMutation(c.Client, "m", on("/v1/pods")+", "+k.policy)
			expectField(t, c.Do("POST", pods+"?dryRun=All", aPod), k.path, k.want)
		}
	})
}

func TestMutationsOfOtherKinds(t *testing.T) {
	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		bindMutation(c.Client, "m", on("apps/v1/deployments/*")+", "+
			applying("Object{spec: Object.spec{replicas: object.spec.replicas + 1}}"))
		expectField(t, c.Do("POST", deployments, aDeployment(1)), "spec.replicas", "2")
		expectField(t, c.Do("MERGE", deployments+"/d/scale", "spec: {replicas: 3}"), "spec.replicas", "4")
		c.Do("DELETE", deployments+"/d", "")

		c.Do("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definitionWith(""))
		c.Do("POST", configMaps, `{metadata: {name: high, namespace: default}, data: {high: "7"}}`)
		bindMutation(c.Client, "m", on("shop.example/v1/ranges")+", paramKind: {apiVersion: v1, kind: ConfigMap}, "+
			applying("Object{spec: Object.spec{high: int(params.data.high)}}"))
		c.Do("MERGE", mutatingBindings+"/m",
			"spec: {paramRef: {name: high, namespace: default, parameterNotFoundAction: Deny}}")
		expectField(t, c.Do("POST", "/apis/shop.example/v1/ranges", named("r", "low: 1")), "spec", "map[high:7 low:1]")

		c.Do("DELETE", configMaps+"/high", "")
		expect(c.Client, "no params found", "/apis/shop.example/v1/ranges", named("s", "low: 1"))
	})
}

func TestFailuresOfAMutation(t *testing.T) {
	label := configuration(`Object{metadata: Object.metadata{labels: {"a": "b"}}}`)
	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		for mutation, want := range map[string]string{
			configuration(`Object{spec: Object.spec{hostname: object.odd}}`):                                         "policy 'm' with binding 'm' denied request: expression",
			configuration(`Object{spec: Object.spec{odd: 1}}`):                                                       "field not declared in schema",
			configuration(`Object{spec: Object.spec{hostname: 1}}`):                                                  "expected string",
			configuration(`Object{spec: Object.status{hostname: "a"}}`):                                              "type mismatch",
			configuration(`object.spec`):                                                                             "must evaluate to Object",
			configuration(`Object{spec: Object.spec{containers: [Object.spec.containers{name: "c", args: ["b"]}]}}`): "may not mutate atomic arrays, maps or structs: .spec.containers[0].args",
			jsonPatch(`[JSONPatch{op: "remove", path: "/spec/odd/a"}]`):                                              "applying the JSON patch",
			jsonPatch(`[JSONPatch{op: "odd", path: "/spec"}]`):                                                       "applying the JSON patch",
			jsonPatch(`[JSONPatch{op: "add", path: "/spec", value: 1}]`):                                             "cannot unmarshal",
			jsonPatch(`[JSONPatch{op: "add", path: "/a", value: 1.0 / 0.0}]`):                                        "no form in JSON",
			jsonPatch(`[JSONPatch{op: "add", path: "/a", value: {1: "number"}}]`):                                    "must be strings",
		} {
			bindMutation(c.Client, "m", on("/v1/pods")+", "+mutating(mutation, label))
			c.Refused(403, want, "POST", pods, aPod)
			c.Do("MERGE", mutatingPolicies+"/m", "spec: {failurePolicy: Ignore}")
			expectField(t, c.Do("POST", pods+"?dryRun=All", aPod), "metadata.labels.a", "b")
		}

		for spec, want := range map[string]string{
			"":                                 "spec.mutations: Required",
			applying("1"):                      "must evaluate to Object but got int",
			mutating(jsonPatch("Object{}")):    "must evaluate to list(JSONPatch)",
			mutating("{patchType: JSONPatch}"): "jsonPatch.expression: Required",
			mutating("{}"):                     "patchType: Required",
			"reinvocationPolicy: Always, " + applying("Object{}"): "reinvocationPolicy",
		} {
			expect(c.Client, want, mutatingPolicies, named("bad", on("/v1/pods")+", "+withReinvocation(spec)))
		}

		onDeletions := strings.Replace(on("/v1/pods"), `["*"]`, "[DELETE]", 1)
		expect(c.Client, "operations: Unsupported", mutatingPolicies,
			named("bad", onDeletions+", "+withReinvocation(applying("Object{}"))))
	})
}

// A user decides how long a text is, and how often a policy repeats it.
func TestTheResultOfAMutationIsBounded(t *testing.T) {
	pod := `{metadata: {name: p, annotations: {a: ` + strings.Repeat("a", 100<<10) + `}},
		spec: {containers: [{name: c, image: i, args: [` + strings.Repeat("a, ", 100) + `]}]}}`

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		for _, operation := range []string{
			`JSONPatch{op: "add", path: "/spec/hostname", value: object.metadata.annotations.a}`,
			`JSONPatch{op: "add", path: "/spec/nodeSelector", value: {object.metadata.annotations.a: "a"}}`,
			`JSONPatch{op: "remove", path: object.metadata.annotations.a}`,
		} {
			repeated := jsonPatch("object.spec.containers[0].args.map(a, " + operation + ")")
			bindMutation(c.Client, "m", on("/v1/pods")+", "+mutating(repeated))
			expect(c.Client, "the result has more than 8388608 bytes", pods, pod)
		}
	})
}

func TestReinvocationOfPolicies(t *testing.T) {
	appending := func(letter, reinvocation string) string {
		return on("/v1/pods") + ", reinvocationPolicy: " + reinvocation + ", " +
			applying(`Object{metadata: Object.metadata{labels: {"app": object.metadata.labels.app + "`+letter+`"}}}`)
	}

	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		bindMutation(c.Client, "a", appending("a", "IfNeeded"))
		expectField(t, c.Do("POST", pods+"?dryRun=All", aPod), "metadata.labels.app", "weba")
		bindMutation(c.Client, "b", appending("b", "Never"))
		expectField(t, c.Do("POST", pods+"?dryRun=All", aPod), "metadata.labels.app", "webaba")

		// The built-in admission completes what a policy adds, and validation sees the result.
		c.Do("POST", namespaces+"/default/limitranges", named("r", "limits: [{type: Container, default: {cpu: 100m}}]"))
		bindMutation(c.Client, "b", on("/v1/pods")+", "+
			applying(
				`Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: "first", image: "i"}]}}`,
			))
		bind(c.Client, on("/v1/pods")+", "+validating("object.spec.initContainers[0].resources.limits.cpu == '100m'"),
			denies)
		expectField(t, c.Do("POST", pods, aPod), "metadata.labels.app", "webaa")
	})
}
