package scenarios

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	openapiv2 "github.com/google/gnostic-models/openapiv2"
	"google.golang.org/protobuf/proto"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// kindsPath takes "apps/v1 deployments/web".
func kindsPath(short string) string {
	version, rest, _ := strings.Cut(short, " ")
	if version == "v1" {
		return "/api/v1/namespaces/default/" + rest
	}
	return "/apis/" + version + "/namespaces/default/" + rest
}

// kindsExpect takes paths, each followed by its value.
func kindsExpect(t *testing.T, a servertest.Answer, pairs ...string) {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if got := a.At(pair[0]); got != pair[1] {
			t.Errorf("%s is %s; want %s", pair[0], got, pair[1])
		}
	}
}

func TestKindsHaveDefaultsAndRules(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		web := c.Do("POST", kindsPath("apps/v1 deployments"), `{metadata: {name: a}, spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}},
			spec: {containers: [{name: a, image: "host:5000/a", ports: [{containerPort: 80}]}, {name: b, image: "b:1"}]}}}}`)
		const containers = "spec.template.spec.containers."
		kindsExpect(t, web, "spec.replicas", "1", "spec.strategy.rollingUpdate.maxSurge",
			"25%", containers+"0.ports.0.protocol", "TCP",
			containers+"0.imagePullPolicy", "Always", containers+"1.imagePullPolicy", "IfNotPresent")
		secret := c.Do("POST", kindsPath("v1 secrets"), `{metadata: {name: a}, immutable: true, stringData: {k: v}}`)
		kindsExpect(t, secret, "type", "Opaque", "data.k", "dg==", "stringData", "<nil>")
		c.Do("POST", kindsPath("rbac.authorization.k8s.io/v1 rolebindings"),
			`{metadata: {name: "a:b"}, roleRef: {kind: ClusterRole, name: view}}`)

		for _, bad := range [][4]string{
			{"MERGE", "apps/v1 deployments/a", `{spec: {selector: {matchLabels: {b: c}}, template: {metadata: {labels: {b: c}}}}}`, "immutable"},
			{"MERGE", "apps/v1 deployments/a", `{spec: {template: {metadata: {labels: {app: b}}}}}`, "does not match template"},
			{"MERGE", "apps/v1 deployments/a", `{spec: {template: {spec: {containers: [{name: a}, {name: a}]}}}}`, "containers[1].name: Duplicate"},
			{"MERGE", "v1 secrets/a", `{stringData: {k: w}}`, "immutable"},
			{"MERGE", "v1 secrets/a", `{immutable: false}`, "immutable"},
			{"MERGE", "rbac.authorization.k8s.io/v1 rolebindings/a:b", `{roleRef: {name: admin}}`, "roleRef"},
			{"POST", "v1 secrets", `{metadata: {name: b}, type: kubernetes.io/tls}`, "data[tls.key]: Required"},
			{"POST", "v1 configmaps", `{metadata: {name: b}, data: {../a: b}}`, "data[../a]"},
			{"POST", "v1 services", `{metadata: {name: a.b}, spec: {ports: [{port: 80}]}}`, "metadata.name"},
			{"POST", "batch/v1 jobs", `{metadata: {name: b}, spec: {template: {spec: {containers: [{name: a}]}}}}`, "restartPolicy"},
		} {
			c.Refused(422, bad[3], bad[0], kindsPath(bad[1]), bad[2])
		}

		c.Do("MERGE", kindsPath("v1 secrets/a"), `{metadata: {labels: {a: b}}}`)
	})
}

func TestSecondVersionsShowTheSameObjects(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		v1 := kindsPath("autoscaling/v1 horizontalpodautoscalers")
		v2 := kindsPath("autoscaling/v2 horizontalpodautoscalers")
		c.Do("POST", v2, `{metadata: {name: a}, spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}, maxReplicas: 3,
			behavior: {scaleDown: {stabilizationWindowSeconds: 7}}, metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Gi}}},
			{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]}}`)
		kindsExpect(t, c.Get(v1+"/a"), "spec.targetCPUUtilizationPercentage", "50", "spec.metrics", "<nil>")
		c.Do("MERGE", v1+"/a", `{spec: {targetCPUUtilizationPercentage: 60}}`)
		kindsExpect(t, c.Get(v2+"/a"), "spec.behavior.scaleDown.stabilizationWindowSeconds", "7",
			"metadata.annotations", "<nil>")

		for _, path := range []string{v1, v2} {
			kindsExpect(t, c.With("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1").Get(path), "rows.0.cells.2",
				"memory: <unknown>/1Gi, cpu: <unknown>/60%")
		}

		c.Do("POST", kindsPath("events.k8s.io/v1 events"),
			`{metadata: {name: a}, note: hello, regarding: {namespace: default, name: b}, reportingController: me,
  reportingInstance: a, eventTime: "2000-01-01T00:00:00.000000Z", type: Normal, action: a, reason: a}`)
		kindsExpect(t, c.Get(kindsPath("v1 events?fieldSelector=source=me,involvedObject.name=b")), "items.0.message",
			"hello")
		kindsExpect(t, c.Get(kindsPath("events.k8s.io/v1 events?fieldSelector=regarding.name=b")), "items.0.note",
			"hello")
	})
}

func TestApplyTellsPortsApartByProtocol(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		path := kindsPath("v1 services/dns?fieldManager=")
		service := `{apiVersion: v1, kind: Service, metadata: {name: dns}, spec: {ports: [{port: 53, %s}]}}`
		c.Do("APPLY", path+"a", fmt.Sprintf(service, "name: tcp"))
		kindsExpect(t, c.Do("APPLY", path+"b", fmt.Sprintf(service, "name: udp, protocol: UDP")), "spec.ports.#", "2")
		c.Refused(409, "conflict", "APPLY", path+"c", fmt.Sprintf(service, "name: other, protocol: TCP"))
	})
}

func TestOpenAPIFollowsDefinitions(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const definitions, document = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
			"/openapi/v3/apis/game.example/v1"
		c.Do("POST", definitions, `{metadata: {name: rooms.game.example}, spec: {group: game.example, scope: Cluster, names: {kind: Room, plural: rooms},
			versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, description: "no YAML: \x7f", properties: {
			seats: {type: number, nullable: true, maximum: 8.5, default: 1}, size: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}]}}}}}]}}`)

		cached := c.With("If-None-Match", c.Await(document, "openapi", "3.0.0").Header.Get("ETag"))
		if a := cached.Try("GET", document, ""); a.Code != http.StatusNotModified {
			t.Errorf("with its ETag: %d", a.Code)
		}

		var v2 openapiv2.Document
		encoded := c.With("Accept",
			"application/com.github.proto-openapi.spec.v2@v1.0+protobuf").Get("/openapi/v2").Body

		err := proto.Unmarshal([]byte(encoded), &v2)
		if err != nil || !strings.Contains(encoded, "example.game.v1.RoomList") {
			t.Errorf("v2 has no rooms: %v", err)
		}

		index := c.Get("/openapi/v3").Body
		c.Do("JSONPATCH", definitions+"/rooms.game.example",
			`[{op: add, path: /spec/versions/0/schema/openAPIV3Schema/description, value: To play in.}]`)
		if !strings.Contains(cached.Get(document).Body, "To play in.") || c.Get("/openapi/v3").Body == index {
			t.Error("the document or its hash is as before")
		}
		c.Do("DELETE", definitions+"/rooms.game.example", "")
		c.Await(document, "code", "404")
	})
}

func TestPagesGoOnInThePresentAfterFiveMinutes(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		path := kindsPath("coordination.k8s.io/v1 leases")
		c.Do("POST", path, `{metadata: {name: a}}`)
		c.Do("POST", path, `{metadata: {name: c}}`)
		next := path + "?continue=" + c.Get(path+"?limit=1").At("metadata.continue")
		c.Do("POST", path, `{metadata: {name: b}}`)
		time.Sleep(4 * time.Minute)
		kindsExpect(t, c.Get(next), "items.0.metadata.name", "c")
		time.Sleep(2 * time.Minute)
		expired := c.Try("GET", next, "")
		kindsExpect(t, expired, "code", "410")
		kindsExpect(t, c.Get(path+"?continue="+expired.At("metadata.continue")), "items.0.metadata.name", "b")
	})
}
