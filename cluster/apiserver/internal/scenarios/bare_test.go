package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	bareCore  = "/api/v1/namespaces/default/"
	barePods  = bareCore + "pods"
	bareJobs  = "/apis/batch/v1/namespaces/default/jobs"
	bareSets  = "/apis/apps/v1/namespaces/default/deployments"
	bareSpec  = `containers: [{name: c, image: i}]`
	bareJob   = `{metadata: {name: j}, spec: {template: {spec: {restartPolicy: Never, ` + bareSpec + `}}}}`
	bareReady = `{status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}`
	bareSet   = `{metadata: {name: d}, spec: {replicas: 3, selector: {matchLabels: {a: b}},
 template: {metadata: {labels: {a: b}}, spec: {` + bareSpec + `}}}}`
	bareClaim = `{metadata: {name: c}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`
)

// bareCluster is a cluster whose server only stores objects.
type bareCluster struct{ *servertest.Cluster }

func runBare(t *testing.T, on testmode.Controllers, plugins map[string]bool, test func(bareCluster)) {
	cfg := servertest.Config{Server: func(c *apiserver.Config) {
		c.TestMode = apiserver.TestMode(testmode.Wrap(testmode.Settings{Bare: &on, Plugins: plugins}))
	}}
	if !on.Pods {
		cfg.Cluster.Node.Tune = func(p *cluster.Parts) { p.Scheduler = nil }
	}

	servertest.Run(t, cfg, func(_ *testing.T, c *servertest.Cluster) { test(bareCluster{c}) })
}

// check takes fields, each followed by its value.
func (c bareCluster) check(a servertest.Answer, fieldsAndValues ...string) {
	c.T.Helper()
	for i := 0; i < len(fieldsAndValues); i += 2 {
		if field, want := fieldsAndValues[i], fieldsAndValues[i+1]; a.At(field) != want {
			c.T.Errorf("%s is %s, and not %s: %s", field, a.At(field), want, a.Body)
		}
	}
}

func (c bareCluster) createPod(name, more string) servertest.Answer {
	c.T.Helper()
	return c.Do("POST", barePods, `{metadata: {name: `+name+`, labels: {pod: single}}, spec: {`+more+bareSpec+`}}`)
}

func (c bareCluster) exists(path string) bool { return c.Try("GET", path, "").Code == 200 }

func TestEachControllerRunsByItself(t *testing.T) {
	scale.Gate(t)

	for bits := range 16 {
		on := testmode.Controllers{
			GarbageCollection: bits&1 != 0,
			Namespaces:        bits&2 != 0,
			Sets:              bits&4 != 0,
			Pods:              bits&8 != 0,
		}

		t.Run(fmt.Sprint(on), func(t *testing.T) {
			runBare(t, on, nil, func(c bareCluster) {
				if ran := c.findRunningControllers(); ran != on {
					c.T.Errorf("these have run: %+v", ran)
				}

				c.check(c.Get("/api/v1/serviceaccounts"), "items.#", "0")
				if hasNode := c.exists("/api/v1/nodes/n1"); hasNode != on.Pods {
					c.T.Errorf("there is a node: %v", hasNode)
				}
			})
		})
	}
}

func (c bareCluster) findRunningControllers() testmode.Controllers {
	owner := c.Do("POST", bareCore+"configmaps", `{metadata: {name: owner}}`)
	c.Do("POST", bareCore+"secrets", `{metadata: {name: dependent, ownerReferences: [
 {apiVersion: v1, kind: ConfigMap, name: owner, uid: "`+owner.At("metadata.uid")+`"}]}}`)
	c.Do("DELETE", bareCore+"configmaps/owner", "")

	c.Do("POST", "/api/v1/namespaces", `{metadata: {name: old}}`)
	c.Do("POST", "/api/v1/namespaces/old/persistentvolumeclaims", bareClaim)
	c.Do("POST", "/apis/batch/v1/namespaces/old/jobs", bareJob)
	c.Do("DELETE", "/api/v1/namespaces/old", "")

	c.Do("POST", bareSets, bareSet)
	c.createPod("p", "")
	time.Sleep(20 * time.Second)

	return testmode.Controllers{
		GarbageCollection: !c.exists(bareCore + "secrets/dependent"),
		Namespaces:        !c.exists("/api/v1/namespaces/old"),
		Sets:              c.Get(barePods+"?labelSelector=a").At("items.#") == "3",
		Pods:              c.Get(barePods+"/p").At("status.phase") == "Running",
	}
}

func TestSetsFollowPodsThatTheTestPlays(t *testing.T) {
	scale.Gate(t)

	runBare(t, testmode.Controllers{Sets: true}, nil, func(c bareCluster) {
		c.Do("POST", bareSets, bareSet)
		pod := barePods + "/" + c.Await(barePods, "items.#", "3").At("items.0.metadata.name")
		c.Do("POST", pod+"/binding", `{metadata: {name: `+pod[len(barePods)+1:]+`}, target: {name: made-up}}`)
		c.Do("MERGE", pod+"/status", bareReady)
		time.Sleep(time.Minute)
		c.check(c.Get(pod), "status.phase", "Running", "spec.nodeName", "made-up")
		c.check(c.Get(bareSets+"/d"), "status.readyReplicas", "1", "status.replicas", "3")

		const pending = barePods + "?labelSelector=job-name&fieldSelector=status.phase=Pending"
		c.Do("POST", bareJobs, bareJob)
		for _, phase := range []string{"Failed", "Succeeded"} {
			name := c.Await(pending, "items.#", "1").At("items.0.metadata.name")
			c.Do("MERGE", barePods+"/"+name+"/status", `{status: {phase: `+phase+`}}`)
		}

		done := c.Await(bareJobs+"/j", "status.conditions.1.type", "Complete")
		c.check(done, "status.failed", "1", "status.succeeded", "1")
	})
}

func TestStoredPodIsBoundAndDeletedGracefully(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		c.check(c.createPod("p", ""), "status.phase", "Pending", "status.qosClass", "BestEffort",
			"spec.tolerations.#", "2", "spec.priority", "0", "spec.serviceAccountName", "<nil>")
		c.Refused(400, "does not have a host", "POST", barePods+"/p/exec?command=ls", "")

		const binding = `{metadata: {name: p}, target: {name: made-up}}`
		c.Do("POST", barePods+"/p/binding?dryRun=All", binding)
		c.Do("POST", barePods+"/p/binding", binding)
		c.Refused(409, "already assigned", "POST", barePods+"/p/binding", binding)
		c.check(c.Get(barePods+"?fieldSelector=spec.nodeName=made-up"), "items.0.status.conditions.0.status", "True")

		const grace = "metadata.deletionGracePeriodSeconds"
		end := time.Now().Add(5 * time.Second).UTC().Format(time.RFC3339)
		c.check(c.Do("DELETE", barePods+"/p", ""), grace, "30")
		c.check(c.Do("DELETE", barePods+"/p", `{gracePeriodSeconds: 60}`), grace, "30")
		c.Do("DELETE", barePods+"/p", `{gracePeriodSeconds: 5}`)
		time.Sleep(time.Minute)
		c.check(c.Do("MERGE", barePods+"/p/status", bareReady), grace, "5", "metadata.deletionTimestamp", end)

		c.Do("DELETE", barePods+"/p", `{gracePeriodSeconds: 0}`)
		c.createPod("unplaced", "")
		c.Do("DELETE", barePods+"/unplaced", "")
		c.check(c.Get(barePods), "items.#", "0")
	})
}

func TestEvictionGoesByTheWrittenBudget(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		const budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets"
		c.Do("POST", budgets, `{metadata: {name: b}, spec: {minAvailable: 1, selector: {matchLabels: {pod: single}}}}`)
		for _, name := range []string{"a", "b"} {
			c.createPod(name, "nodeName: made-up, ")
			c.Do("MERGE", barePods+"/"+name+"/status", bareReady)
		}

		c.Refused(429, "disruption budget", "POST", barePods+"/a/eviction", `{metadata: {name: a}}`)
		c.Do("MERGE", budgets+"/b/status", `{status: {observedGeneration: 1, disruptionsAllowed: 1}}`)
		c.Do("POST", barePods+"/b/eviction?dryRun=All", `{metadata: {name: b}}`)
		c.Do("POST", barePods+"/a/eviction", `{metadata: {name: a}}`)
		c.Refused(429, "disruption budget", "POST", barePods+"/b/eviction", `{metadata: {name: b}}`)

		c.check(c.Get(barePods+"/a"), "metadata.deletionGracePeriodSeconds", "30",
			"status.conditions.1.type", "DisruptionTarget")
	})
}

func TestStoredJobSelectsByItsUID(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		uid := c.Do("POST", bareJobs, bareJob).At("metadata.uid")
		c.check(c.Do("MERGE", bareJobs+"/j", `{spec: {parallelism: 2}}`), "metadata.uid", uid,
			"spec.selector.matchLabels", "map[batch.kubernetes.io/controller-uid:"+uid+"]",
			"spec.template.metadata.labels.controller-uid", uid, "metadata.labels.job-name", "j")

		c.check(c.Do("DELETE", bareJobs+"/j", ""), "metadata.finalizers", "[orphan]")
		c.Do("DELETE", bareJobs+"/j", `{propagationPolicy: Background}`)
		if c.Do("POST", bareJobs, bareJob).At("metadata.uid") == uid {
			c.T.Error("a new Job has the UID of the old one")
		}

		labelled := c.Do("POST", bareJobs, `{metadata: {name: k, labels: {a: b}},
 spec: {template: {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, `+bareSpec+`}}}}`)
		c.check(labelled, "metadata.labels", "map[a:b]")
	})
}

func TestBareServerHasTheDefaultPlugins(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		c.check(c.Do("POST", "/api/v1/nodes", `{metadata: {name: made-up}}`),
			"spec.taints.0.key", "node.kubernetes.io/not-ready")

		const claims = bareCore + "persistentvolumeclaims"
		const larger = `{spec: {resources: {requests: {storage: 2Gi}}}}`
		c.Do("POST", "/apis/storage.k8s.io/v1/storageclasses", `{provisioner: p, metadata: {name: usual,
 annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}`)
		c.check(c.Do("POST", claims, bareClaim), "spec.storageClassName", "usual", "status.phase", "Pending",
			"metadata.finalizers", "[kubernetes.io/pvc-protection]")
		c.Do("MERGE", claims+"/c/status", `{status: {phase: Bound}}`)
		c.Refused(403, "must support resize", "MERGE", claims+"/c", larger)
		c.Do("MERGE", "/apis/storage.k8s.io/v1/storageclasses/usual", `{allowVolumeExpansion: true}`)
		c.Do("MERGE", claims+"/c", larger)

		c.Do("POST", bareCore+"resourcequotas", `{metadata: {name: q}, spec: {hard: {pods: 0}}}`)
		c.createPod("uncounted", "")
		c.Do("MERGE", bareCore+"resourcequotas/q/status", `{status: {hard: {pods: 1}, used: {pods: 0}}}`)
		c.createPod("counted", "")
		c.Refused(403, "exceeded quota", "POST", barePods, `{metadata: {name: p}, spec: {`+bareSpec+`}}`)
	})
}

func TestPluginsAreSwitched(t *testing.T) {
	plugins := map[string]bool{
		"ServiceAccount":                       true,
		"OwnerReferencesPermissionEnforcement": true,
		"NamespaceLifecycle":                   false,
		"DefaultTolerationSeconds":             false,
	}

	runBare(t, testmode.Controllers{}, plugins, func(c bareCluster) {
		c.Do("POST", "/api/v1/namespaces/missing/configmaps", `{metadata: {name: m}}`)
		c.Refused(403, `"default" not found`, "POST", barePods, `{metadata: {name: p}, spec: {`+bareSpec+`}}`)
		c.Do("POST", bareCore+"serviceaccounts", `{metadata: {name: default}}`)
		c.check(c.createPod("p", ""), "spec.volumes.#", "1", "spec.tolerations", "<nil>")

		const access = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/"
		const role = `{metadata: {name: r}, rules: [{apiGroups: [""], resources: [secrets], verbs: [create, update]}]}`
		const dependent = `{metadata: {name: s, ownerReferences: [
 {apiVersion: v1, kind: Pod, name: p, uid: u, blockOwnerDeletion: true}]}}`
		c.Do("POST", access+"roles", role)
		c.Do("POST", access+"rolebindings",
			`{metadata: {name: r}, roleRef: {kind: Role, name: r}, subjects: [{kind: User, name: ann}]}`)

		ann := c.As("ann")
		ann.Refused(403, "can't set finalizers on", "POST", bareCore+"secrets", dependent)
		c.Do("PUT", access+"roles/r", strings.Replace(role, "secrets", "secrets, pods/finalizers", 1))
		ann.Do("POST", bareCore+"secrets", dependent)
		ann.Refused(403, "you can't delete", "PUT", bareCore+"secrets/s", `{metadata: {name: s}}`)
	})
}

func TestTokenEndsWithItsStoredPod(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		c.Do("POST", bareCore+"serviceaccounts", `{metadata: {name: a}}`)
		c.createPod("p", "serviceAccountName: a, ")
		token := c.Do("POST", bareCore+"serviceaccounts/a/token",
			`{spec: {boundObjectRef: {apiVersion: v1, kind: Pod, name: p}}}`).At("status.token")

		pod := c.As().With("Authorization", "Bearer "+token)
		pod.Get("/api")
		c.Do("DELETE", barePods+"/p", "")
		pod.Refused(401, "", "GET", "/api", "")
	})
}

func TestRepeatedDeletionWritesNothing(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		c.Do("POST", bareCore+"configmaps", `{metadata: {name: held, finalizers: [example.com/f]}}`)
		c.createPod("placed", "nodeName: made-up, ")
		for _, path := range []string{bareCore + "configmaps/held", barePods + "/placed"} {
			version := c.Do("DELETE", path, "").At("metadata.resourceVersion")
			time.Sleep(time.Second)
			c.check(c.Do("DELETE", path, ""), "metadata.resourceVersion", version)
		}
	})
}

func TestBareServices(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		c.check(c.Get(bareCore+"services/kubernetes"), "spec.clusterIP", "127.96.0.1")

		c.Do("POST", bareCore+"services", `{metadata: {name: s}, spec: {ports: [{port: 80}]}}`)
		c.Do("POST", bareCore+"endpoints", `{metadata: {name: s}}`)
		c.Do("DELETE", bareCore+"services/s", "")
		c.Refused(404, "", "GET", bareCore+"endpoints/s", "")
	})
}

func TestJobOfABareServerOrphansItsPodsByDefault(t *testing.T) {
	runBare(t, testmode.Controllers{Sets: true, GarbageCollection: true}, nil, func(c bareCluster) {
		c.Do("POST", bareJobs, bareJob)
		c.Await(barePods, "items.#", "1")
		c.Do("DELETE", bareJobs+"/j", "")
		c.Await(bareJobs, "items.#", "0")
		time.Sleep(time.Minute)
		c.check(c.Get(barePods), "items.#", "1", "items.0.metadata.ownerReferences", "<nil>")
	})
}

func TestNewInformerOfABareServerIsNotSyncedAtOnce(t *testing.T) {
	runBare(t, testmode.Controllers{}, nil, func(c bareCluster) {
		began := time.Now()
		c.Send("GET", barePods+"?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan", "").Body.Close()
		if took := time.Since(began); took < 10*time.Millisecond || took >= 100*time.Millisecond {
			c.T.Errorf("the initial events came after %v", took)
		}
	})
}
