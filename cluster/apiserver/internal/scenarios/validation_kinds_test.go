package scenarios

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

func TestMetadataAndPatchesAreJudgedAsByKubernetes(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const path = "/api/v1/namespaces/default/configmaps"
		const owner = "{apiVersion: a.example/v1, kind: Site, name: a, uid: a, controller: true}"
		owned := c.Do("POST", path+"?dryRun=All", "{metadata: {name: a, ownerReferences: ["+owner+", "+owner+"]}}")
		wantAt(t, owned, "metadata.ownerReferences.#", "1")

		c.Do("POST", path, "{metadata: {name: a}}")
		c.Refused(422, "metadata.generateName", "PUT", path+"/a", "{metadata: {name: a, generateName: Web-}}")
		c.Refused(400, "cannot be handled", "PUT", path+"/a", "{metadata: {name: a}, data: {a: 1}}")
		c.Refused(422, "patch: Invalid value", "MERGE", path+"/a", "{data: {a: 1}}")
		c.Refused(422, "status.Phase", "MERGE", "/api/v1/namespaces/default/status", "{status: {phase: Terminating}}")
	})
}

func TestWebhooksAreJudgedAsByKubernetes(t *testing.T) {
	const path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations?dryRun=All"
	const valid = `{metadata: {name: a}, webhooks: [{name: a.b.example, sideEffects: None,
  admissionReviewVersions: [v1], clientConfig: {service: {namespace: $(NAMESPACE), name: a, path: /check}},
  rules: [{operations: [CREATE], apiGroups: [a.example], apiVersions: [v2], resources: [sites]}]}]}`

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", path, valid)
		for _, wrong := range [][3]string{
			{"[v1]", "[v1, v1]", "admissionReviewVersions[1]: Invalid"},
			{"/check", "/check_it", "service.path: Invalid"},
			{"$(NAMESPACE)", "a.example", "service.namespace: Invalid"},
			{"[CREATE]", "[CREATE, '*']", "operations: Invalid"},
			{"[v2]", "['']", "apiVersions[0]: Required"},
			{"[sites]", "['sites/*', sites/status]", "resources[1]: Invalid"},
		} {
			c.Refused(422, wrong[2], "POST", path, strings.Replace(valid, wrong[0], wrong[1], 1))
		}
	})
}
