package scenarios

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	classedClaims = coreNS + "persistentvolumeclaims"
	oneGibibyte   = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, "
	betaClass     = "annotations: {volume.beta.kubernetes.io/storage-class: "
)

func classedClaim(metadata, spec string) string {
	return "{metadata: {generateName: c, " + metadata + "}, spec: {" + oneGibibyte + spec + "}}"
}

func addDefaultStorageClass(c *servertest.Cluster, name string) {
	c.Do("POST", boundaryClasses, "{provisioner: disks.example.com, metadata: {name: "+name+
		", annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}}")
}

func addVolumeOfClass(c *servertest.Cluster, name, class string) {
	c.Do("POST", "/api/v1/persistentvolumes", fmt.Sprintf(`{metadata: {name: %s}, spec: {storageClassName: %q,
 accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}}`, name, class))
}

// limitClass returns a function that waits until the quota shows a use.
func limitClass(c *servertest.Cluster, class, hard string) (awaitUse func(string)) {
	limit := class + ".storageclass.storage.k8s.io/requests.storage"
	c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: "+class+"}, spec: {hard: {"+limit+": "+hard+"}}}")

	awaitUse = func(use string) {
		c.T.Helper()
		time.Sleep(5 * time.Second) // for a count after the charge
		c.Await(coreNS+"resourcequotas/"+class, "status.used", "map["+limit+":"+use+"]")
	}
	awaitUse("0")
	return awaitUse
}

func TestQuotaOfTheDefaultClassHolds(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		addDefaultStorageClass(c, "older")
		addDefaultStorageClass(c, "ssd")
		awaitUse := limitClass(c, "ssd", "1500Mi")
		limitClass(c, "older", "0")

		wantAt(t, c.Do("POST", classedClaims, classedClaim("", "")), "spec.storageClassName", "ssd")
		addVolumeOfClass(c, "spare", "ssd")
		for _, claim := range []string{
			classedClaim("", ""),
			classedClaim("", "volumeName: spare"),
			classedClaim(betaClass+"ssd}", ""),
			classedClaim(betaClass+"ssd}", "storageClassName: local-sized"),
		} {
			c.Refused(403, "exceeded quota: ssd", "POST", classedClaims, claim)
		}

		c.Do("POST", podsAt, podWithDefaults("",
			"volumes: [{name: v, ephemeral: {volumeClaimTemplate: {spec: {"+oneGibibyte+"}}}}]"))
		c.Do("POST", appsNS+"statefulsets", setManifest("apps/v1", "StatefulSet",
			setsSelected+", volumeClaimTemplates: [{metadata: {name: v}, spec: {"+oneGibibyte+"}}]"))
		rowsMust(c.Node("n1").Sets.Put(t.Context(), "default/go", workload.Set{
			Kind:      workload.StatefulSet,
			Replicas:  1,
			AdmitPods: true,
			Claims:    []workload.Claim{{Name: "v", Size: 1}},
		}))

		awaitUse("1Gi")
		wantAt(t, c.Get(classedClaims), "items.#", "1")

		ephemeral := c.Get(podsAt).At("items.0.metadata.name")
		for name, quota := range map[string]string{ephemeral: "ssd", "web-0": "ssd", "go-0": "older"} {
			pod := rowsMust(c.Node("n1").Pods.Get(t.Context(), "default/"+name)).Value
			if !strings.Contains(pod.Status.Message, "exceeded quota: "+quota) {
				t.Errorf("pod %s says %q", name, pod.Status.Message)
			}
		}
	})
}

func TestQuotaOfDirectoriesCountsThoseOfEarlierReleases(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		awaitUse := limitClass(c, "local-directory", "2Gi")
		for name, status := range map[string]string{"placed": `{"node":"n1","new":true}`, "promised": `{"new":true}`} {
			const row = `{"namespace":"default","name":%q,"class":"gp2","size":1073741824,"status":%s}`
			n := c.Node("n1")
			rowsMust(n.Store.Put(t.Context(), n.Claims.Prefix()+"default/"+name, fmt.Appendf(nil, row, name, status)))
		}
		awaitUse("2Gi")
		c.Refused(403, "exceeded quota", "POST", classedClaims, classedClaim("", ""))

		// These get no directory.
		for name, class := range map[string]string{"sized": "local-sized", "missing": "gp2", "empty": "''"} {
			c.Do("POST", classedClaims, classedClaim("name: "+name, "storageClassName: "+class))
		}
		awaitUse("2Gi")

		c.Refused(422, "immutable", "MERGE", classedClaims+"/sized", "metadata: {"+betaClass+"local-directory}}")
		c.Do("MERGE", classedClaims+"/placed", "metadata: {labels: {a: b}}")

		// A claim keeps its directory when its class arrives.
		c.Do("DELETE", classedClaims+"/promised", "")
		c.Do("POST", boundaryClasses, "{metadata: {name: gp2}, provisioner: disks.example.com}")
		awaitUse("1Gi")
	})
}

func TestClaimWithoutAClassGetsTheDefault(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const class = "spec.storageClassName"
		addVolumeOfClass(c, "b", "")
		plain := classedClaim("name: plain", "")
		wantAt(t, c.Do("POST", classedClaims, plain), class, "local-directory")
		wantAt(t, c.Do("PUT", classedClaims+"/plain", plain), class, "local-directory")
		selecting := classedClaim("", "selector: {matchLabels: {a: b}}")
		wantAt(t, c.Do("POST", classedClaims, selecting), class, "local-directory")

		c.Do("POST", classedClaims, classedClaim("name: early", "volumeName: a"))
		addVolumeOfClass(c, "a", "manual")
		c.Await(classedClaims+"/early", "status.phase", "Bound")

		c.Do("POST", classedClaims, classedClaim("name: static", "storageClassName: ''"))
		c.Await(classedClaims+"/static", "spec.volumeName", "b")

		// Only a claim that has stayed without a class gets a later default.
		c.Do("MERGE", boundaryClasses+"/local-directory",
			"metadata: {annotations: {storageclass.kubernetes.io/is-default-class: 'false'}}")
		wantAt(t, c.Do("POST", classedClaims, classedClaim("name: late", "")), class, "<nil>")
		awaitUse := limitClass(c, "ssd", "5Gi")
		addDefaultStorageClass(c, "ssd")
		c.Await(classedClaims+"/late", class, "ssd")
		awaitUse("1Gi")
	})
}

func TestEventOfAClaimWithAMissingClassSaysWhatToDo(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		time.Sleep(time.Minute) // the controllers begin
		claim := c.Do("POST", classedClaims, classedClaim("name: chart", "storageClassName: gp2"))
		c.Do("POST", podsAt, podWithDefaults("", "volumes: [{name: v, persistentVolumeClaim: {claimName: chart}}]"))

		message := awaitEventOf(c, claim, "FailedBinding").At("items.0.message")
		if !strings.Contains(message, workload.DirectoryDriver) || strings.Contains(message, "local-directory") {
			t.Error(message)
		}
		wantAt(t, c.Get(classedClaims+"/chart"), "status.phase", "Pending")

		c.Do("POST", boundaryClasses, "{metadata: {name: gp2}, provisioner: "+workload.DirectoryDriver+"}")
		c.Await(classedClaims+"/chart", "status.phase", "Bound")
	})
}

func TestClassOfK3sIsBuiltInUntilItIsDefined(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		use := func(claim string) {
			volumes := "volumes: [{name: v, persistentVolumeClaim: {claimName: " + claim + "}}]"
			c.Do("POST", podsAt, podWithDefaults("", volumes))
		}

		awaitUse := limitClass(c, "local-directory", "2Gi")

		// So v0.8.0 has left a claim that waits.
		const row = `{"namespace":"default","name":"old","class":"local-path","size":1073741824,
			"status":{"message":"that class does not exist"}}`
		n := c.Node("n1")
		rowsMust(n.Store.Put(t.Context(), n.Claims.Prefix()+"default/old", []byte(row)))

		c.Do("POST", classedClaims, classedClaim("name: new", "storageClassName: local-path"))
		awaitUse("2Gi")
		c.Refused(403, "exceeded quota", "POST", classedClaims, classedClaim("", "storageClassName: local-path"))

		for _, claim := range []string{"old", "new"} {
			use(claim)
			c.Await(classedClaims+"/"+claim, "status.phase", "Bound")
		}

		c.Do("POST", boundaryClasses, "{metadata: {name: local-path}, provisioner: "+workload.NoProvisioner+"}")
		c.Do("POST", classedClaims, classedClaim("name: static", "storageClassName: local-path"))
		use("static")
		time.Sleep(time.Minute)
		wantAt(t, c.Get(classedClaims+"/static"), "status.phase", "Pending")
		wantAt(t, c.Get(classedClaims+"/new"), "status.phase", "Bound")
	})
}

func TestAdmissionSeesTheDefaults(t *testing.T) {
	scale.Gate(t)

	var seen sync.Map
	record := func(_ context.Context, a *apiserver.Admission) error {
		if a.Operation == "CREATE" {
			seen.Store(a.Resource, servertest.Answer{Object: (&kube.Object{Object: a.Object}).DeepCopy()})
		}
		return nil
	}

	cfg := servertest.Config{Server: func(c *apiserver.Config) { c.Admit = record }}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		wantSeen := func(resource string, pairs ...string) {
			t.Helper()
			time.Sleep(5 * time.Second)
			o, isSeen := seen.LoadAndDelete(resource)
			if !isSeen {
				t.Fatalf("admission has seen no %s", resource)
			}
			wantAt(t, o.(servertest.Answer), pairs...)
		}

		const networking = "/apis/networking.k8s.io/v1/"
		c.Do("POST", networking+"ingressclasses", `{spec: {controller: example.com/c},
 metadata: {name: public, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}}`)
		c.Do("POST", networking+"namespaces/default/ingresses",
			"{metadata: {name: i}, spec: {defaultBackend: {service: {name: s, port: {number: 80}}}}}")
		wantSeen("ingresses", "spec.ingressClassName", "public")

		c.Do("POST", classedClaims, classedClaim("", ""))
		wantSeen("persistentvolumeclaims", "spec.storageClassName", "local-directory")

		c.Do("POST", "/apis/scheduling.k8s.io/v1/priorityclasses",
			"{metadata: {name: usual}, value: 7, globalDefault: true}")
		c.Do("POST", "/apis/node.k8s.io/v1/runtimeclasses", `{metadata: {name: vm}, handler: vm,
 overhead: {podFixed: {cpu: 5m}}, scheduling: {nodeSelector: {a: b}}}`)
		c.Do("MERGE", defaultAccounts+"/default", "imagePullSecrets: [{name: pull}]")
		c.Do("POST", defaultRanges, "{metadata: {name: r}, spec: {limits: [{type: Container, default: {cpu: 20m}}]}}")

		const spec = "spec: {runtimeClassName: vm, containers: [{name: c, image: i, resources: {limits: {memory: 8Mi}}}]}"
		for list, object := range map[string]string{
			podsAt:                 "{metadata: {name: p}, " + spec + "}",
			appsNS + "deployments": deploymentWithSpec(spec),
		} {
			c.Do("POST", list, object)
			wantSeen("pods", "spec.priority", "7", "spec.priorityClassName", "usual", "spec.overhead.cpu", "5m",
				"spec.nodeSelector.a", "b", "spec.serviceAccountName", "default",
				"spec.imagePullSecrets.0.name", "pull",
				"spec.containers.0.resources.requests", "map[cpu:20m memory:8Mi]")
		}
	})
}

func deploymentWithSpec(spec string) string {
	return setManifest("apps/v1", "Deployment",
		"selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, "+spec+"}")
}

func TestPriorityComesOnlyFromAClass(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Refused(403, "spec.priority", "POST", podsAt, podWithDefaults("", "priority: 9"))
		c.Do("POST", appsNS+"deployments", deploymentWithSpec("spec: {priority: 9, containers: [{name: c, image: i}]}"))
		time.Sleep(5 * time.Second)
		wantAt(t, c.Get(podsAt), "items.#", "0")

		c.Do("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", "{metadata: {name: low}, value: 0}")
		for _, edit := range []string{"priorityClassName: low", "priority: 9"} {
			c.Do("MERGE", setsWeb, "spec: {template: {spec: {"+edit+"}}}")
			time.Sleep(time.Minute)

			name := c.Await(podsAt, "items.#", "1").At("items.0.metadata.name")
			if pod := rowsMust(c.Node("n1").Pods.Get(t.Context(), "default/"+name)).Value; pod.Priority != 0 {
				t.Errorf("after %q the pod has the priority %d", edit, pod.Priority)
			}
		}
	})
}

func TestAPodsOwnResourcesAreCompletedBeforeValidation(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", defaultRanges, "{metadata: {name: r}, spec: {limits: [{type: Pod, min: {memory: 4Mi}}]}}")
		pod := c.Do("POST", podsAt, podWithDefaults("", "resources: {limits: {memory: 8Mi}}"))
		wantAt(t, pod, "spec.resources.requests.memory", "8Mi")
	})
}
