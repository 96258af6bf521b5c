package cel_test

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	registration = "/apis/admissionregistration.k8s.io/v1/"
	policies     = registration + "validatingadmissionpolicies"
	bindings     = registration + "validatingadmissionpolicybindings"

	namespaces  = "/api/v1/namespaces"
	configMaps  = namespaces + "/default/configmaps"
	secrets     = namespaces + "/default/secrets"
	deployments = "/apis/apps/v1/namespaces/default/deployments"

	aSecret = `{metadata: {name: s, labels: {app: web}}, stringData: {a: b}}`
	denies  = "validationActions: [Deny]"
	never   = `validations: [{expression: "false"}]`
)

// ruleFor selects all operations on a resource such as "apps/v1/deployments" or "/v1/pods/exec".
func ruleFor(resource string) string {
	parts := strings.SplitN(resource, "/", 3)
	return fmt.Sprintf(`{operations: ["*"], apiGroups: [%q], apiVersions: [%q], resources: [%q]}`,
		parts[0], parts[1], parts[2])
}

func on(resource string) string {
	return "matchConstraints: {resourceRules: [" + ruleFor(resource) + "]}"
}

var onSecrets = on("/v1/secrets")

func named(name, spec string) string { return "{metadata: {name: " + name + "}, spec: {" + spec + "}}" }

func validating(expression string) string {
	return fmt.Sprintf("validations: [{expression: %q}]", expression)
}

// bind makes the policy "p" and its binding "b", in place of any earlier ones.
func bind(c *servertest.Client, policy, binding string) {
	c.T.Helper()
	c.Do("DELETE", policies, "")
	c.Do("DELETE", bindings, "")
	c.Do("POST", policies, named("p", policy))
	c.Do("POST", bindings, named("b", "policyName: p, "+binding))
}

// expect tries a creation as a dry run. want is in the refusal, or "" if the creation is to pass.
func expect(c *servertest.Client, want, path, body string) {
	c.T.Helper()
	a := c.Try("POST", path+"?dryRun=All", body)
	if want == "" && a.Code != 201 || want != "" && (a.Code < 400 || !strings.Contains(a.At("message"), want)) {
		c.T.Errorf("%s: got %d %s, want %q", body, a.Code, a.Body, want)
	}
}

func aDeployment(replicas int) string {
	return fmt.Sprintf(`{metadata: {name: d}, spec: {replicas: %d, selector: {matchLabels: {a: b}},
		template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}}}`, replicas)
}

func TestAPolicyRefusesADeployment(t *testing.T) {
	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		policy := on("apps/v1/deployments") + `,
			variables: [{name: replicas, expression: object.spec.replicas}, {name: odd, expression: "variables.replicas % 2 == 1"}],
			validations: [
				{expression: "variables.replicas > 1", messageExpression: "'wants replicas > 1, got ' + object.spec.replicas"},
				{expression: variables.odd, reason: Forbidden, message: " is even "},
				{expression: "namespaceObject.metadata.name == 'default'"}]`
		if warnings := c.Do("POST", policies, named("p", policy)).Header.Values("Warning"); warnings != nil {
			t.Errorf("warnings: %q", warnings)
		}

		expect(c.Client, "", deployments, aDeployment(1)) // it has no binding yet

		c.Do("POST", bindings, named("b", "policyName: p, "+denies))
		const denial = "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: "
		a := c.Try("POST", deployments, aDeployment(1))
		if a.Code != 422 || a.At("reason") != "Invalid" ||
			a.At("details.causes.0.message") != denial+"failed expression: variables.replicas > 1" {
			t.Errorf("got %s", a.Body)
		}

		c.Refused(403, `deployments.apps "d" is forbidden: `+denial+"is even", "POST", deployments, aDeployment(2))
		c.Do("POST", deployments, aDeployment(3))
		c.Refused(403, "is even", "MERGE", deployments+"/d", "spec: {replicas: 4}")

		bind(c.Client, on("apps/v1/deployments/scale")+", "+
			validating("object.spec.replicas > oldObject.spec.replicas"), denies)
		c.Refused(422, "denied", "MERGE", deployments+"/d/scale", "spec: {replicas: 2}")
		c.Do("MERGE", deployments+"/d/scale", "spec: {replicas: 4}")

		bind(c.Client, on("/v1/pods/exec")+", "+validating("object.command[0] != 'sh'"), denies)
		c.Do("POST", namespaces+"/default/pods", named("p", "containers: [{name: c, image: i}]"))
		c.Await(namespaces+"/default/pods/p", "status.phase", "Running")
		c.Refused(422, "denied", "POST", namespaces+"/default/pods/p/exec?command=sh&stdout=1", "")
	})
}

func TestWhatExpressionsSee(t *testing.T) {
	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("MERGE", namespaces+"/default", `metadata: {labels: {team: a}}`)
		c.Do("POST", "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", `{metadata: {name: e},
			roleRef: {kind: ClusterRole, name: edit}, subjects: [{kind: User, name: ann}, {kind: ServiceAccount, name: app}]}`)

		for _, expression := range []string{
			"object.metadata.labels.app == 'web' && object.data.a == 'Yg==' && object.type == 'Opaque' && oldObject == null",
			"request.operation == 'CREATE' && request.namespace == 'default' && request.name == 's' && request.dryRun",
			"request.kind.kind == 'Secret' && request.resource.resource == 'secrets' && !has(request.subResource)",
			"request.userInfo.username == 'ann' && 'devs' in request.userInfo.groups && request.options.kind == 'CreateOptions'",
			"namespaceObject.metadata.labels.team == 'a' && namespaceObject.status.phase == 'Active'",
			"authorizer.group('').resource('pods').namespace('default').check('create').allowed()",
			"!authorizer.group('').resource('nodes').check('delete').allowed() && !authorizer.path('/metrics').check('get').allowed()",
			"authorizer.requestResource.check('delete').allowed() && !authorizer.requestResource.check('escalate').allowed()",
			"authorizer.serviceAccount('default', 'app').group('').resource('pods').namespace('default').check('get').allowed()",
			"!authorizer.serviceAccount('default', 'other').group('').resource('pods').namespace('default').check('get').allowed()",
			"quantity('1Gi').isGreaterThan(quantity('1G')) && 'a1b22'.findAll('[0-9]+') == ['1', '22']",
			"url('https://a.example:80/b').getHostname() == 'a.example' && cidr('10.0.0.0/8').containsIP(ip('10.1.2.3'))",
			"[1, 2].isSorted() && [1, 2].sum() == 3 && [2, 1, 2].distinct() == [2, 1] && sets.contains([1, 2], [2])",
			"format.dns1123Label().validate('a_b').hasValue() && semver('1.10.0').isGreaterThan(semver('1.9.0'))",
			"object.?spec.?odd.orValue('none') == 'none' && 'A,b'.lowerAscii().split(',') == ['a', 'b']",
			"object.metadata.labels.all(k, v, k == 'app' && v == 'web')",
		} {
			bind(c.Client, onSecrets+", "+validating(expression), denies)
			expect(c.As("ann", "devs"), "", secrets, aSecret)
			bind(c.Client, onSecrets+", "+validating("!("+expression+")"), denies)
			expect(c.As("ann", "devs"), "failed expression", secrets, aSecret)
		}

		bind(c.Client, on("/v1/namespaces")+", "+validating("namespaceObject == null && request.namespace == 'new'"),
			denies)
		expect(c.Client, "", namespaces, "metadata: {name: new}")
	})
}

func TestWhichRequestsAPolicySelects(t *testing.T) {
	scale.Gate(t)

	rule := ruleFor("/v1/secrets")
	withName := func(name string) string { return strings.Replace(rule, "{", "{resourceNames: ["+name+"], ", 1) }
	inNamespaces := func(key, operator, values string) string {
		return fmt.Sprintf("namespaceSelector: {matchExpressions: [{key: %s, operator: %s, values: [%s]}]}",
			key, operator, values)
	}

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("MERGE", namespaces+"/default", `metadata: {labels: {team: a}}`)
		for selection, want := range map[string]string{
			"objectSelector: {matchLabels: {app: web}}":                      "denied",
			"objectSelector: {matchLabels: {app: db}}":                       "",
			"namespaceSelector: {matchLabels: {team: a}}":                    "denied",
			"namespaceSelector: {matchLabels: {team: a, tier: b}}":           "",
			inNamespaces("team", "In", "b, a, a"):                            "denied",
			inNamespaces("team", "NotIn", "b"):                               "denied",
			inNamespaces("team", "DoesNotExist", ""):                         "",
			inNamespaces("kubernetes.io/metadata.name", "In", "default"):     "denied",
			inNamespaces("kubernetes.io/metadata.name", "In", "kube-system"): "",
			"excludeResourceRules: [" + rule + "]":                           "",
			"excludeResourceRules: [" + withName("other") + "]":              "denied",
			"excludeResourceRules: [" + ruleFor("/v1/configmaps") + "]":      "denied",
		} {
			bind(c.Client, "matchConstraints: {resourceRules: ["+rule+"], "+selection+"}, "+never, denies)
			expect(c.Client, want, secrets, aSecret)
			bind(c.Client, onSecrets+", "+never, denies+", matchResources: {"+selection+"}")
			expect(c.Client, want, secrets, aSecret)
		}

		for narrower, want := range map[string]string{
			withName("s"):       "denied",
			withName("t"):       "",
			ruleFor("/v1/pods"): "",
		} {
			bind(c.Client, on("*/*/*")+", "+never, denies+", matchResources: {resourceRules: ["+narrower+"]}")
			expect(c.Client, want, secrets, aSecret)
		}

		bind(c.Client, on("*/*/*")+", "+never, denies+", matchResources: {namespaceSelector: {matchLabels: {team: b}}}")
		expect(c.Client, "", namespaces, "metadata: {name: new}")
		expect(c.Client, "denied", namespaces, "metadata: {name: new, labels: {team: b}}")
		expect(c.Client, "denied", "/apis/rbac.authorization.k8s.io/v1/clusterroles", "metadata: {name: new}")
		expect(c.Client, `namespaces "missing" not found`, namespaces+"/missing/secrets", aSecret)

		bind(c.Client, on("autoscaling/v1/horizontalpodautoscalers")+", "+
			validating("object.apiVersion != 'autoscaling/v1' || request.requestKind.version != 'v2'"), denies)
		expect(c.Client, "denied", "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
			named("h", "maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: d}"))
	})
}

func TestFailuresOfAPolicy(t *testing.T) {
	// Each of these costs about 800,000, and so less than the limit of one expression.
	const costly = `{expression: "object.metadata.annotations.a.contains(object.metadata.annotations.a)"},`
	large := `{metadata: {name: s, annotations: {a: ` + strings.Repeat("b", 9000) + "}}}"

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		for _, k := range []struct {
			policy, object    string
			want, wantIgnored string
		}{
			{policy: validating("object.odd == 1"), want: "expression 'object.odd == 1' resulted in error: no such key: odd"},
			{policy: validating("object.type"), want: "must evaluate to bool but got string"},
			{policy: `validations: [{expression: "object.odd == 1"}, {expression: "false"}]`, want: "no such key", wantIgnored: "failed expression"},
			{policy: `variables: [{name: a, expression: object.odd}], ` + validating("true")},
			{policy: `variables: [{name: a, expression: object.odd}], ` + validating("variables.a == 1"), want: `variable "a" fails to evaluate`},
			{policy: `variables: [{name: a, expression: "dyn(variables).a"}], ` + validating("variables.a == 1"), want: "depends on itself"},
			{policy: `matchConditions: [{name: a, expression: "true"}], ` + never, want: "failed expression", wantIgnored: "failed expression"},
			{policy: `matchConditions: [{name: a, expression: "object.odd == 1"}], ` + never, want: "no such key"},
			{policy: `matchConditions: [{name: a, expression: "object.odd == 1"}, {name: b, expression: "false"}], ` + never},
			{policy: `auditAnnotations: [{key: a, valueExpression: object.odd}]`, want: "no such key"},
			{policy: `paramKind: {apiVersion: a.example/v1, kind: Odd}, ` + never, want: "failed to find resource referenced by paramKind"},
			{policy: "validations: [" + strings.Repeat(costly, 10) + "]", object: large},
			{policy: "validations: [" + strings.Repeat(costly, 15) + "]", object: large, want: "running out of cost budget"},
			{policy: "validations: [" + costly + "]", object: strings.Replace(large, "b", strings.Repeat("b", 9000), 1), want: "cost limit exceeded"},
		} {
			bind(c.Client, onSecrets+", "+k.policy, denies)
			expect(c.Client, k.want, secrets, cmp.Or(k.object, aSecret))
			c.Do("MERGE", policies+"/p", "spec: {failurePolicy: Ignore}")
			expect(c.Client, k.wantIgnored, secrets, cmp.Or(k.object, aSecret))
		}

		for expression, want := range map[string]string{
			"'of ' + object.metadata.name":  "request: of s",
			"object.odd":                    "request: fixed",
			"' '":                           "request: fixed",
			`'a\nb'`:                        "request: fixed",
			"object.metadata.annotations.a": "request: fixed",
		} {
			bind(c.Client,
				onSecrets+fmt.Sprintf(`, validations: [{expression: "false", message: fixed, messageExpression: %q}]`,
					expression), denies)
			expect(c.Client, want, secrets, large)
		}
	})
}

func TestParams(t *testing.T) {
	policy := on("*/*/secrets") + `, paramKind: {apiVersion: v1, kind: ConfigMap}, validations: [{expression: "params != null && params.data.allows == 'true'",
		messageExpression: "params == null ? 'none' : params.metadata.namespace + '/' + params.metadata.name"}]`
	with := func(ref string) string { return denies + ", paramRef: {parameterNotFoundAction: Deny, " + ref + "}" }

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("POST", configMaps, `{metadata: {name: a, labels: {for: all}}, data: {allows: "true"}}`)
		c.Do("POST", configMaps, `{metadata: {name: b, labels: {for: all, is: strict}}, data: {allows: "false"}}`)
		c.Do("POST", namespaces+"/kube-system/configmaps", `{metadata: {name: a}, data: {allows: "false"}}`)

		for binding, want := range map[string]string{
			denies:                                  "request: none",
			with("name: a"):                         "",
			with("name: b"):                         "request: default/b",
			with("name: a, namespace: kube-system"): "request: kube-system/a",
			with("name: c"):                         "failed to configure binding: no params found",
			with("selector: {matchLabels: {for: all}}"):                                                             "request: default/b",
			with("selector: {matchLabels: {for: one}}"):                                                             "no params found",
			with("selector: {matchExpressions: [{key: for, operator: Exists}, {key: is, operator: DoesNotExist}]}"): "",
			denies + ", paramRef: {name: c, parameterNotFoundAction: Allow}":                                        "",
		} {
			bind(c.Client, policy, binding)
			expect(c.Client, want, secrets, aSecret)
		}

		for _, ref := range []string{"name: c", "selector: {matchLabels: {for: one}}"} {
			bind(c.Client, policy, with(ref))
			c.Do("POST", configMaps, `{metadata: {name: c, labels: {for: one}}, data: {allows: "true"}}`)
			expect(c.Client, "", secrets, aSecret)
			c.Do("MERGE", configMaps+"/c", `data: {allows: "false"}`)
			expect(c.Client, "default/c", secrets, aSecret)
			c.Do("DELETE", configMaps+"/c", "")
			expect(c.Client, "no params found", secrets, aSecret)
		}

		bind(c.Client, strings.Replace(policy, "secrets", "nodes", 1), with("name: a"))
		expect(c.Client, "cannot use namespaced paramRef", "/api/v1/nodes", "metadata: {name: node}")

		c.Do("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definitionWith(""))
		c.Do("POST", "/apis/shop.example/v1/ranges", named("r", "high: 2"))
		custom := on("apps/v1/deployments") + ", paramKind: {apiVersion: shop.example/v1, kind: Range}, " +
			validating("object.spec.replicas <= params.spec.high")
		bind(c.Client, custom, with("name: r"))
		expect(c.Client, "", deployments, aDeployment(2))
		expect(c.Client, "denied", deployments, aDeployment(3))
		bind(c.Client, custom, with("name: r, namespace: default"))
		expect(c.Client, "paramRef.namespace must not be provided", deployments, aDeployment(2))
	})
}

func TestParamsNeedThePermissionToReadThem(t *testing.T) {
	const rbac = "/apis/rbac.authorization.k8s.io/v1/"
	withParams := func(kind string) string {
		return onSecrets + ", paramKind: {apiVersion: v1, kind: " + kind + "}, " + never
	}
	binding := func(policy string) string {
		return named("b", denies+", policyName: "+policy+", paramRef: {name: a, parameterNotFoundAction: Deny}")
	}

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("POST", rbac+"clusterroles", `{metadata: {name: author}, rules: [
			{apiGroups: [admissionregistration.k8s.io], resources: ["*"], verbs: ["*"]}, {apiGroups: [""], resources: [configmaps], verbs: [get]}]}`)
		c.Do("POST", rbac+"clusterrolebindings",
			`{metadata: {name: author}, roleRef: {kind: ClusterRole, name: author}, subjects: [{kind: User, name: ann}]}`)
		c.Do("POST", policies, named("secret", withParams("Secret")))

		ann := c.As("ann")
		ann.Do("POST", policies, named("plain", withParams("ConfigMap")))
		ann.Refused(422, "spec.paramKind: Forbidden", "MERGE", policies+"/plain", "spec: {paramKind: {kind: Secret}}")
		expect(ann, "spec.paramRef: Forbidden", bindings, binding("secret"))
		expect(ann, "spec.paramRef: Forbidden", bindings, binding("later"))
		expect(ann, "allowed to list", bindings, strings.Replace(binding("plain"), "name: a", "selector: {}", 1))
		ann.Do("POST", bindings, binding("plain"))
		ann.Refused(422, "spec.paramRef: Forbidden", "MERGE", bindings+"/b", "spec: {policyName: secret}")
	})
}

type auditLog struct {
	mu    sync.Mutex
	lines bytes.Buffer
}

func (l *auditLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lines.Write(line)
}

func (l *auditLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lines.String()
}

func TestWarnAndAudit(t *testing.T) {
	var log auditLog
	cfg := servertest.Config{Server: func(c *apiserver.Config) { c.Rules, c.Audit = cel.Rules, &log }}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		bind(c.Client, onSecrets+`, validations: [{expression: "true"}, {expression: "false", message: odd}], auditAnnotations: [
			{key: app, valueExpression: "string(object.metadata.labels.app)"}, {key: none, valueExpression: "null"}]`,
			"validationActions: [Warn, Audit]")

		const want = "Validation failed for ValidatingAdmissionPolicy 'p' with binding 'b': odd"
		if got := c.Do("POST", secrets, aSecret).Header.Get("Warning"); !strings.Contains(got, want) {
			t.Errorf("the warning is %q", got)
		}

		time.Sleep(time.Second) // the event is written after the answer
		const annotations = `"annotations":{"p/app":"web","validation.policy.admission.k8s.io/validation_failure":` +
			`"[{\"message\":\"odd\",\"policy\":\"p\",\"binding\":\"b\",\"expressionIndex\":1,` +
			`\"validationActions\":[\"Warn\",\"Audit\"]}]"}`
		if !strings.Contains(log.String(), annotations) {
			t.Errorf("the audit log is %s", &log)
		}
	})
}

func TestInvalidPoliciesAreRefused(t *testing.T) {
	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		for spec, want := range map[string]string{
			"":                             "spec.validations: Required",
			validating("1 +"):              "spec.validations[0].expression: Invalid value: \"1 +\": compilation failed",
			validating("1"):                "must evaluate to bool but got int",
			validating("params.a"):         "undeclared reference to 'params'",
			validating("request.odd"):      "undefined field 'odd'",
			validating("'a'.matches('(')"): "compilation failed",
			`validations: [{expression: "true", messageExpression: "1"}]`:                                                 "messageExpression",
			`validations: [{expression: "true", reason: Odd}]`:                                                            "reason",
			`validations: [{expression: "true", message: "a\nb"}]`:                                                        "line breaks",
			`auditAnnotations: [{key: a, valueExpression: "1"}]`:                                                          "valueExpression",
			`auditAnnotations: [{key: a/b, valueExpression: "null"}]`:                                                     "key",
			never + `, variables: [{name: a, expression: variables.b}, {name: b, expression: "1"}]`:                       "variables[0].expression",
			never + `, variables: [{name: a-b, expression: "1"}]`:                                                         "variables[0].name",
			never + `, variables: [{name: a, expression: "true"}], matchConditions: [{name: a, expression: variables.a}]`: "matchConditions[0].expression",
			never + ", failurePolicy: Retry":                                                                              "failurePolicy",
			never + ", paramKind: {kind: Range}":                                                                          "paramKind.apiVersion",
		} {
			expect(c.Client, want, policies, named("p", onSecrets+", "+spec))
		}

		expect(c.Client, "resourceRules: Required", policies, named("p", never))

		for spec, want := range map[string]string{
			"":                                "validationActions: Required",
			"validationActions: [Deny, Warn]": "both Deny and Warn",
			"validationActions: [Log]":        "validationActions[0]",
			denies + ", paramRef: {name: a}":  "parameterNotFoundAction",
			denies + ", paramRef: {parameterNotFoundAction: Deny}":                                      "either name or selector",
			denies + ", paramRef: {parameterNotFoundAction: Deny, name: a/b}":                           "paramRef.name",
			denies + ", matchResources: {objectSelector: {matchExpressions: [{key: a, operator: In}]}}": "objectSelector",
		} {
			expect(c.Client, want, bindings, named("b", "policyName: p, "+spec))
		}
	})
}

func TestTypeChecking(t *testing.T) {
	servertest.Run(t, withRules, func(t *testing.T, c *servertest.Cluster) {
		check := func(policy string, want ...string) { // pairs of a field and a text
			t.Helper()
			bind(c.Client, policy, denies)
			a := c.Await(policies+"/p", "status.observedGeneration", "1")
			if a.At("status.typeChecking") == "<nil>" ||
				a.At("status.typeChecking.expressionWarnings.#") != fmt.Sprint(len(want)/2) {
				t.Fatalf("%s: got %s", policy, a.At("status"))
			}

			for i := 0; i < len(want); i += 2 {
				at := fmt.Sprint("status.typeChecking.expressionWarnings.", i/2)
				if a.At(at+".fieldRef") != want[i] || !strings.Contains(a.At(at+".warning"), want[i+1]) {
					t.Errorf("%s: got %s", policy, a.At(at))
				}
			}
		}

		const first = "spec.validations[0].expression"
		onDeployments := on("apps/v1/deployments") + ", "
		check(onDeployments + validating(`object.metadata.namespace != '' && object.spec.strategy.rollingUpdate.maxSurge != 1 &&
			object.spec.template.spec.containers.all(c, quantity(c.resources.limits.cpu).isLessThan(quantity('1')))`))
		check(onDeployments+
			`validations: [{expression: "object.spec.replicas > '1'", messageExpression: "'got ' + object.spec.replicas"}]`,
			first, "found no matching overload for '_>_' applied to '(int, string)'",
			"spec.validations[0].messageExpression", "found no matching overload for '_+_' applied to '(string, int)'")
		check(on("*/*/*") + ", " + validating("object.odd == 1"))
		check(on("apiextensions.k8s.io/v1/customresourcedefinitions") + ", " +
			validating("object.spec.versions.all(v, v.served)"))

		c.Do("DELETE", policies, "")
		c.Do("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definitionWith(""))
		check(on("shop.example/v1/ranges")+", "+validating("object.spec.odd < 10"), first, "undefined field 'odd'")
		check(onDeployments+"paramKind: {apiVersion: shop.example/v1, kind: Range}, "+
			validating("params.spec.low == 'a'"),
			first, "apps/v1, Kind=Deployment: ")

		c.Do("MERGE", policies+"/p", "spec: {"+validating("params.spec.low == 1")+"}")
		if a := c.Await(policies+"/p", "status.observedGeneration", "2"); a.At("status.typeChecking") != "map[]" {
			t.Errorf("got %s", a.At("status"))
		}
	})
}

func TestAPolicyCanAlwaysBeRemoved(t *testing.T) {
	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		bind(c.Client, on("*/*/*/*")+", "+never, denies)
		expect(c.Client, "denied", secrets, aSecret)
		expect(c.Client, "denied", registration+"validatingwebhookconfigurations", "metadata: {name: h}")

		// A server that starts now still writes its own objects, and gets ready.
		later := servertest.Serve(c.T, c.Nodes()[0], withRules.Server)
		later.Do("MERGE", policies+"/p", "metadata: {labels: {a: b}}")
		later.Do("DELETE", bindings+"/b", "")
		expect(c.Client, "", secrets, aSecret)
	})
}

func TestAPolicyHoldsAtOnceOnEachServer(t *testing.T) {
	scale.Gate(t)

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}, Server: withRules.Server}
	servertest.Run(t, cfg, func(_ *testing.T, c *servertest.Cluster) {
		c.SetLatency("n2", 5*time.Millisecond) // whichever server leads, some follower is behind the writer
		c.SetLatency("n3", 20*time.Millisecond)

		c.Do("POST", policies, named("p", onSecrets+", "+never))
		for i := range 27 {
			writer, other := c.Clients[i%3], c.Clients[i/3%3]
			writer.Do("POST", bindings, named("b", "policyName: p, "+denies))
			expect(other, "denied", secrets, aSecret)
			writer.Do("DELETE", bindings+"/b", "")
			expect(other, "", secrets, aSecret)
		}
	})
}

func TestWithoutRulesAPolicyRefuses(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		expectWarning := func(a servertest.Answer) {
			t.Helper()
			if !strings.Contains(a.Header.Get("Warning"), "no Config.Rules") {
				t.Errorf("the warning is %q", a.Header.Get("Warning"))
			}
		}

		expectWarning(c.Do("POST", policies, named("p", onSecrets+", "+validating("true"))))
		expectWarning(c.Do("POST", bindings, named("b", "policyName: p, "+denies)))
		expect(c.Client, "no Config.Rules", secrets, aSecret)
		expect(c.Client, "", configMaps, "metadata: {name: m}")

		c.Do("MERGE", policies+"/p", "spec: {failurePolicy: Ignore}")
		expectWarning(c.Do("POST", secrets, aSecret))

		bindMutation(c.Client, "m", on("/v1/configmaps")+", "+applying("Object{}"))
		expect(c.Client, "no Config.Rules", configMaps, "metadata: {name: m}")
	})
}

// A server without Rules stores expressions unchecked, as older versions did.
func TestAStoredPolicyThatDoesNotCompile(t *testing.T) {
	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		time.Sleep(time.Second) // until the server with Rules leads the controllers, since only it can check types
		bind(servertest.Serve(c.T, c.Nodes()[0], nil), onSecrets+", "+validating("1 +"), denies)
		expect(c.Client, "compilation error in spec.validations[0].expression", secrets, aSecret)
		c.Await(policies+"/p", "status.typeChecking.expressionWarnings.#", "1")

		c.Do("MERGE", policies+"/p", "spec: {failurePolicy: Ignore}")
		expect(c.Client, "", secrets, aSecret)
		c.Refused(422, "compilation failed", "MERGE", policies+"/p", "spec: {"+validating("2 +")+"}")
	})
}
