package apiserver_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
)

func TestServicesSelectByJobName(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const core, batch = "/api/v1/namespaces/default/", "/apis/batch/v1/namespaces/default/"
		const spec = "spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}"
		c.Do("POST", batch+"cronjobs",
			"{metadata: {name: cron}, spec: {schedule: '* * * * *', jobTemplate: {"+spec+"}}}")
		scheduled := c.Await(batch+"jobs", "items.#", "1").At("items.0.metadata.name")
		c.Do("POST", batch+"jobs", "{metadata: {name: plain}, "+spec+"}")

		for _, job := range []string{"plain", scheduled} {
			c.Do("POST", core+"services",
				fmt.Sprintf("{metadata: {name: %s}, spec: {clusterIP: None, ports: [{port: 80}], selector: {job-name: %[1]s, batch.kubernetes.io/job-name: %[1]s}}}", job))
			c.Await(core+"endpoints/"+job, "subsets.0.addresses.#", "1")
		}
	})
}

func TestSelectorsOfLabelsThatRowsLackWarn(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		for path, spec := range map[string]string{
			"/api/v1/namespaces/default/services":                           "{ports: [{port: 80}], selector: {%s: a}}",
			"/apis/policy/v1/namespaces/default/poddisruptionbudgets":       "{minAvailable: 1, selector: {matchLabels: {%s: a}}}",
			"/apis/networking.k8s.io/v1/namespaces/default/networkpolicies": "{podSelector: {}, ingress: [{from: [{podSelector: {matchExpressions: [{key: %s, operator: Exists}]}}]}]}",
		} {
			for label, warns := range map[string]bool{"pod-template-hash": true, "job-name": false} {
				got := c.Do("POST", path,
					fmt.Sprintf("{metadata: {name: %s}, spec: "+spec+"}", label, label)).Header.Values("Warning")
				if strings.Contains(fmt.Sprint(got), label) != warns {
					t.Errorf("%s by %s: %q", path, label, got)
				}
			}
		}
	})
}
