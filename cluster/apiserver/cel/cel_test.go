package cel_test

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

var withRules = servertest.Config{Server: func(c *apiserver.Config) { c.Rules = cel.Rules }}

func definitionWith(rules string) string {
	return `{metadata: {name: ranges.shop.example}, spec: {group: shop.example, scope: Cluster, names: {plural: ranges, kind: Range}, versions: [
		{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-validations: [` + rules + `],
		properties: {low: {type: integer}, high: {type: integer}, words: {type: array, items: {type: string}}}}}}}}]}}`
}

func TestRulesOfASchema(t *testing.T) {
	const definitions, ranges = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
		"/apis/shop.example/v1/ranges"
	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Refused(422, "undefined field", "POST", definitions, definitionWith(`{rule: self.odd > 1}`))
		c.Refused(422, "estimated cost",
			"POST", definitions, definitionWith(`{rule: "self.words.all(a, self.words.all(b, a.contains(b)))"}`))
		c.Do("POST", definitions,
			definitionWith(
				`{rule: self.low <= self.high, message: is reversed}, {rule: self.low == oldSelf.low, fieldPath: .low}`,
			))
		c.Refused(422, "is reversed", "POST", ranges, `{metadata: {name: a}, spec: {low: 2, high: 1}}`)
		c.Do("POST", ranges, `{metadata: {name: a}, spec: {low: 1, high: 5}}`)
		c.Refused(422, "spec.low", "MERGE", ranges+"/a", `spec: {low: 2}`)

		c.Do("MERGE", definitions+"/ranges.shop.example", definitionWith(`{rule: self.high < 3}`))
		c.Do("MERGE", ranges+"/a", `metadata: {labels: {a: b}}`)
		c.Refused(422, "self.high < 3", "MERGE", ranges+"/a", `spec: {high: 4}`)
	})
}

func TestMatchConditions(t *testing.T) {
	const hooks = registration + "validatingwebhookconfigurations"
	hookWith := func(expression string) string {
		return `{metadata: {name: h}, webhooks: [{name: h.shop.example, sideEffects: None, admissionReviewVersions: [v1],
			clientConfig: {service: {namespace: default, name: missing}}, rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}],
			matchConditions: [{name: a, expression: "` + expression + `"}, {name: b, expression: "request.name != 'skipped' && oldObject == null"}]}]}`
	}

	servertest.Run(t, withRules, func(_ *testing.T, c *servertest.Cluster) {
		c.Refused(422, "compilation failed", "POST", hooks, hookWith("1 +"))
		c.Refused(422, "bool", "POST", hooks, hookWith("1"))
		c.Do("POST", hooks, hookWith("object.data.a.split('').all(x, object.data.a.contains(x))"))
		c.Do("POST", configMaps, `metadata: {name: skipped}`)
		c.Refused(500, "no such key", "POST", configMaps, `metadata: {name: m}`)
		c.Refused(500, "missing.default.svc", "POST", configMaps, `{metadata: {name: m}, data: {a: b}}`)
		c.Refused(500, "cost limit",
			"POST", configMaps, `{metadata: {name: m}, data: {a: `+strings.Repeat("b", 20_000)+`}}`)

		c.Do("DELETE", hooks, "")
		c.Do("POST", hooks, hookWith("!authorizer.requestResource.check('bypass').allowed()"))
		c.Do("POST", configMaps, `metadata: {name: m}`)
	})
}
