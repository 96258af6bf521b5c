package scenarios

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// postLabelledSet creates a set whose pods have the label "app". In spec, TEMPLATE stands for their template.
func postLabelledSet(c *servertest.Cluster, path, name, app, spec, podSpec string) {
	c.T.Helper()
	template := "template: {metadata: {labels: {app: APP}}, spec: {containers: [{name: a, image: a}], " + podSpec + "}}"
	spec = strings.ReplaceAll(strings.Replace(spec, "TEMPLATE", template, 1), "APP", app)
	c.Do("POST", path, fmt.Sprintf("{metadata: {name: %s}, spec: {%s}}", name, spec))
}

const selectingTemplate = "selector: {matchLabels: {app: APP}}, TEMPLATE"

func TestPodsAreNamedByTheirGenerateName(t *testing.T) {
	scale.Gate(t)

	const indexed = "completionMode: Indexed, completions: 1, TEMPLATE"
	long := strings.Repeat("a", 60)
	cases := []struct{ path, name, spec, want string }{
		{appsNS + "deployments", "web", selectingTemplate, "web-[0-9a-f]{10}-"},
		{appsNS + "deployments", long[:50], selectingTemplate, "a{50}-[0-9a-f]{7}"},
		{appsNS + "deployments", long, selectingTemplate, "a{58}"},
		{appsNS + "deployments", long[:57] + "." + long, selectingTemplate, "a{57}"},
		{appsNS + "replicasets", "web", selectingTemplate, "web-"},
		{appsNS + "daemonsets", "web", selectingTemplate, "web-"},
		{appsNS + "daemonsets", long, selectingTemplate, "a{58}"},
		{coreNS + "replicationcontrollers", "web", "TEMPLATE", "web-"},
		{setsBatch + "jobs", "web", "TEMPLATE", "web-"},
		{setsBatch + "jobs", "ring", indexed, "ring-0-"},
		{setsBatch + "jobs", long, indexed, "a{55}-0-"},
		{setsBatch + "cronjobs", "web", "schedule: '* * * * *', jobTemplate: {spec: {TEMPLATE}}", `web-\d+-`},
	}

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for i, set := range cases {
			podSpec := ""
			if strings.HasPrefix(set.path, setsBatch) {
				podSpec = "restartPolicy: Never"
			}
			postLabelledSet(c, set.path, set.name, fmt.Sprint("a", i), set.spec, podSpec)
		}
		time.Sleep(70 * time.Second)

		for i, set := range cases {
			pods := c.Get(fmt.Sprint(podsAt, "?labelSelector=app=a", i))
			name, prefix := pods.At("items.0.metadata.name"), pods.At("items.0.metadata.generateName")
			parts := regexp.MustCompile("^(" + set.want + ")[bcdfghjklmnpqrstvwxz2456789]{5}$").FindStringSubmatch(name)
			if parts == nil || parts[1] != prefix {
				t.Errorf("%s/%s has the pod %s with the generateName %s", set.path, set.name, name, prefix)
			}
		}
	})
}

func TestEndpointsHaveTheHostNamesUnderASubdomain(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		postLabelledSet(c, setsBatch+"jobs", "ring", "ring",
			"completionMode: Indexed, completions: 2, parallelism: 2, TEMPLATE", "restartPolicy: Never, subdomain: ring")
		postLabelledSet(c, appsNS+"deployments", "s", "ring", selectingTemplate, "hostname: one, subdomain: ring")
		postLabelledSet(c, appsNS+"deployments", "t", "ring", selectingTemplate, "subdomain: ring")
		c.Do("POST", coreNS+"services", "{metadata: {name: ring}, spec: {clusterIP: None, selector: {app: ring}}}")
		time.Sleep(10 * time.Second)

		wantAt(t, c.Get(coreNS+"endpoints/ring"), "subsets.0.addresses.#", "4",
			"subsets.0.addresses.0.hostname", "ring-0", "subsets.0.addresses.1.hostname", "ring-1",
			"subsets.0.addresses.2.hostname", "one", "subsets.0.addresses.3.hostname", "<nil>")
	})
}

func TestAReplicaSetKeepsItsUIDFromOneDeploymentToTheNext(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		first := strings.Repeat("a", 60)
		postLabelledSet(c, appsNS+"deployments", first, "web", selectingTemplate, "")
		before, _ := describePodsAtRest(c)
		owner := kube.As[corev1.PodList](c.Get(podsAt).Object).Items[0].OwnerReferences[0]
		path := appsNS + "replicasets/" + owner.Name

		expectSame := func(after, deployment string) {
			t.Helper()
			wantPodsAtRest(c, after, before, 1)
			wantAt(t, c.Get(path), "metadata.uid", string(owner.UID), "metadata.ownerReferences.0.name", deployment)
			wantAt(t, c.Get(podsAt), "items.0.metadata.ownerReferences.0.uid", string(owner.UID))
		}

		c.Do("DELETE", appsNS+"deployments/"+first, "propagationPolicy: Orphan")
		expectSame("orphaning", "<nil>")
		c.Do("MERGE", path, "metadata: {labels: {a: b}, annotations: {clusterparts.github.io/kept-uid: other}}")
		expectSame("an update", "<nil>")
		postLabelledSet(c, appsNS+"deployments", "second", "web", selectingTemplate, "")
		expectSame("adoption", "second")
	})
}

// Released clients stop a Job by deleting it without a policy, so only Kubernetes leaves its pods too.
func TestOnlyAReplicationControllerLeavesItsPodsByDefault(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(_ *testing.T, c *servertest.Cluster) {
		postLabelledSet(c, coreNS+"replicationcontrollers", "web", "web", "TEMPLATE", "")
		before, _ := describePodsAtRest(c)
		postLabelledSet(c, setsBatch+"jobs", "job", "job", "TEMPLATE", "restartPolicy: Never")
		time.Sleep(5 * time.Second)

		c.Do("DELETE", coreNS+"replicationcontrollers/web", "")
		c.Do("DELETE", setsBatch+"jobs/job", "")
		wantPodsAtRest(c, "the deletions", before, 0)
		c.Refused(404, "", "GET", coreNS+"replicationcontrollers/web", "")
	})
}

func TestObjectsHaveTheAnnotationsOfKubernetesControllers(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		postLabelledSet(c, appsNS+"deployments", "web", "web", selectingTemplate, "")
		postLabelledSet(c, appsNS+"daemonsets", "web", "daemon", selectingTemplate, "")
		c.Do("POST", coreNS+"services", "{metadata: {name: web}, spec: {clusterIP: None, selector: {app: web}}}")
		for _, value := range []string{"b", "null", "b", "null"} {
			time.Sleep(5 * time.Second)
			for _, set := range []string{"deployments/web", "daemonsets/web"} {
				c.Do("MERGE", appsNS+set, "spec: {template: {metadata: {labels: {a: "+value+"}}}}")
			}
		}
		time.Sleep(5 * time.Second)

		wantAt(t, c.Get(podsAt+"?labelSelector=app=daemon"), "items.0.metadata.labels.pod-template-generation", "5")

		const slices = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name=web"
		for _, row := range []struct{ list, name, want string }{
			{appsNS + "replicasets?labelSelector=!a", "deployment.kubernetes.io/revision-history", "1,3"},
			{appsNS + "daemonsets", "deprecated.daemonset.template.generation", "5"},
			{appsNS + "controllerrevisions?labelSelector=a", "deprecated.daemonset.template.generation", "2"},
			{coreNS + "endpoints?fieldSelector=metadata.name=web", corev1.EndpointsLastChangeTriggerTime, "2000-"},
			{slices, corev1.EndpointsLastChangeTriggerTime, "2000-"},
			{coreNS + "configmaps", "kubernetes.io/description", "The certificates"},
			{"/api/v1/nodes", "node.alpha.kubernetes.io/ttl", "0"},
		} {
			got := kube.As[metav1.PartialObjectMetadataList](c.Get(row.list).Object).Items[0].Annotations
			if !strings.HasPrefix(got[row.name], row.want) {
				t.Errorf("%s has %v; want %s: %s", row.list, got, row.name, row.want)
			}
		}
	})
}
