package scenarios

import (
	"context"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestOnlyAClusterOfContainersNeedsImages(t *testing.T) {
	scale.Gate(t)

	wait := func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}
	images := cluster.Addon{
		Name:     "images",
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
		RunImage: wait,
	}

	for withProcesses, want := range map[string]int{"none": 422, "w1": 201} {
		cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1, Workers: 1}}
		cfg.Cluster.Configure = func(c *cluster.Config) {
			c.Run, c.Addons = nil, append(c.Addons, images)
			if c.Name == withProcesses {
				c.Run = wait
			}
		}

		servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
			for _, rest := range []string{"command: [a]", "image: a, resources: {requests: {slots: 1}}"} {
				a := c.Try("POST", podsAt, "{metadata: {generateName: a}, spec: {containers: [{name: a, "+rest+"}]}}")
				if a.Code != want {
					t.Errorf("%s, with processes on %s: %d; want %d: %s", rest, withProcesses, a.Code, want, a.Body)
				}
			}
		})
	}
}

func TestAStoredSetWithAFaultIsScaledAndGetsItsPods(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		faulty := strings.NewReplacer("containers:", "tolerations: [{key: 'a b'}], containers:",
			"{name: web}", "{name: web, annotations: {"+workload.AnnotationAdmitPods+": 'true'}}")
		deployment := faulty.Replace(setManifest("apps/v1", "Deployment", setsSelected))
		cronJob := faulty.Replace(setManifest("batch/v1", "CronJob",
			"schedule: '* * * * *', jobTemplate: {spec: {"+setsJob+"}}"))
		c.Refused(422, "tolerations[0].key", "POST", setsApps+"deployments", deployment)

		for kind, text := range map[string]string{"Deployment": deployment, "CronJob": cronJob} {
			data, _ := yaml.YAMLToJSON([]byte(text))
			if _, err := node.Manifests.Put(t.Context(), kind+"/default/web", data); err != nil {
				t.Fatal(err)
			}
		}

		c.Do("STRATEGIC", setsWeb+"/scale", "spec: {replicas: 2}")
		c.Do("STRATEGIC", setsWeb, setImagePatch("web:2"))
		time.Sleep(time.Minute)
		expectOfSet(t, c.Get(setsWeb), "status.updatedReplicas=2 status.readyReplicas=2")
		c.Await(setsBatch+"jobs", "items.0.status.ready", "1")
	})
}

func TestStoredTemplatesKeepTheirFinalizers(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		data, _ := yaml.YAMLToJSON([]byte(`{apiVersion: apps/v1, kind: StatefulSet,
 metadata: {name: db, annotations: {` + workload.AnnotationAdmitPods + `: 'true'}}, spec: {selector: {matchLabels: {a: b}},
 template: {metadata: {labels: {a: b}, finalizers: [cleanup]}, spec: {containers: [{name: c, image: i}]}},
 volumeClaimTemplates: [{metadata: {name: data, finalizers: [cleanup]},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]}}`))
		if _, err := node.Manifests.Put(t.Context(), "StatefulSet/default/db", data); err != nil {
			t.Fatal(err)
		}

		c.Await(podsAt, "items.0.metadata.finalizers", "[cleanup]")
	})
}

func TestWritesThatWouldSilentlyDoLessAreRefused(t *testing.T) {
	runSets(t, func(_ *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		c.Refused(422, "spec.dataSource", "POST", "/api/v1/namespaces/default/persistentvolumeclaims",
			`{metadata: {name: c}, spec: {dataSource: {kind: VolumeSnapshot, name: nightly},
 accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`)
	})
}

func TestSetsWithLongNames(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		for _, kind := range []string{"Deployment", "DaemonSet"} {
			for _, name := range []string{strings.Repeat("a", 100), strings.Repeat("a.", 126) + "a"} {
				list := setsApps + strings.ToLower(kind) + "s"
				c.Do("POST", list, strings.Replace(setManifest("apps/v1", kind, setsSelected), "web", name, 1))
				c.Await(podsAt, "items.0.status.phase", "Running")
				if pods, err := node.Manifests.Pods(t.Context(), kind+"/default/"+name); len(pods) != 1 {
					t.Errorf("the %s has %d pods: %v", kind, len(pods), err)
				}

				c.Do("DELETE", list+"/"+name, "")
				c.Await(podsAt, "items.#", "0")
			}
		}
	})
}

func TestAJobOfAnotherControllerIsLeftAlone(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		const job = setsBatch + "jobs/web"
		c.Do("POST", setsBatch+"jobs", setManifest("batch/v1", "Job", "managedBy: example.com/queue, "+setsJob))
		if a := settledSet(c, job); !strings.Contains(a.Body, `"status":{}`) {
			t.Errorf("the Job has a status: %s", a.Body)
		}

		c.Do("STRATEGIC", job+"/status", "status: {active: 3}")
		c.Do("STRATEGIC", job, "spec: {parallelism: 3}")
		expectOfSet(t, settledSet(c, job), "status.active=3")
		if pods := listPodRows(t, node); len(pods) > 0 {
			t.Errorf("the Job has %d pods", len(pods))
		}

		c.Do("DELETE", job+"?propagationPolicy=Foreground", "")
		c.Await(setsBatch+"jobs", "items.#", "0")
	})
}
