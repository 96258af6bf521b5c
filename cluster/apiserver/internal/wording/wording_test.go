package wording

import "testing"

func TestMessage(t *testing.T) {
	for _, c := range [][2]string{
		{"it cannot start: image: pulling r.example/a:1: not found: 404", `Failed to pull image "r.example/a:1": not found: 404`},
		{"pod p: it cannot start: container: the disk is full", "pod p: the disk is full"},
		{"it cannot start: Pod ns/p: image: is required", "image is required"},
		{"it cannot start: cluster: the pod cannot start yet: Pod ns/p: mounts.subPathExpr: is $(A)", "volumeMounts.subPathExpr is $(A)"},
		{"it cannot start: Pod ns/p: command: is required by cluster.Processes", "command is required, since this node runs processes"},
		{`it cannot start: it asks for runtimeClassName, but container.Config.RuntimeClasses has no "gvisor"`, `it asks for runtimeClassName, but the node's settings lack the runtime class "gvisor"`},
		{`it cannot start: access to the API: the ServiceAccount ns/a: raftstore: not found: key "/cluster/access/a"`, "access to the API: the ServiceAccount ns/a: not found"},
		{"it waits for the ConfigMap ns/a: it does not exist", `configmap "a" not found`},
		{"container c: it waits for the Secret ns/a: it does not exist", `container c: secret "a" not found`},
		{"it waits for the key k of the Secret ns/a: it does not exist", "couldn't find key k in Secret ns/a"},
		{"it has ended and is restarted: exit status 3; Node.Logs has its output", "back-off restarting failed container: exit status 3; kubectl logs has its output"},
		{"it is not ready: GET /cluster/health: 503", "Readiness probe failed: GET /cluster/health: 503"},
		{"0/13 nodes: 10 too little cpu, 2 taint a=b:NoSchedule, 1 too little pods", "0/13 nodes are available: 10 Insufficient cpu, 2 node(s) had untolerated taint {a=b:NoSchedule}, 1 Too many pods"},
		{"0/1 nodes: 1 without label a for the pod's spread", "0/1 nodes are available: 1 node(s) didn't match pod topology spread constraints (missing required label a)"},
		{"0/1 nodes: 1 without label a for the pod's affinity", "0/1 nodes are available: 1 node(s) didn't match pod affinity rules (missing required label a)"},
		{"0/2 nodes: 1 cordoned, 1 without label a=b", "0/2 nodes are available: 1 node(s) were unschedulable, 1 node(s) didn't match Pod's node affinity/selector (a=b)"},
		{"1 pod failed, and Retries is 0; pod ns/p: exit status 3", "Job has reached the specified backoff limit: 1 pod failed, and backoffLimit is 0; pod ns/p: exit status 3"},
		{"it ran longer than its Deadline of 5s; pod p: waits", "Job was active longer than specified deadline (5s); pod p: waits"},
		{"service: 8080 lies in no range (the pool has 30000-32767): service: not in the pool", "provided port is not in the valid range. The range of valid ports is 30000-32767"},
		{"service: 30001 for ns/a: 30001 is held by other/b", "provided port is already allocated"},
		{"service: 10.0.0.9 for ns/a: 10.0.0.9 is held by other/b", "failed to allocate IP 10.0.0.9: provided IP is already allocated"},
		{"belongs to /cluster/manifests/Deployment/ns/web; only its labels", "belongs to Deployment ns/web; only its labels"},
		{"the row /cluster/sets/ns/web has the same name", "the set ns/web has the same name"},
		{"decoding the row /cluster/api/things/a: bad", "decoding a: bad"},
		{`workload: creating pod ns/p: raftstore: conflict: key "/cluster/pods/ns/p" must be absent`, "creating pod ns/p: the object has been modified; please try again"},
		{"cluster: finding pod ns/p: raftstore: clusterparts: closed", "finding pod ns/p: closed"},
		{`workload: admission webhook "a" denied the request: image: latest`, `admission webhook "a" denied the request: image: latest`},
		{"policy 'a' with binding 'b' denied request: mounts[0] is bad", "policy 'a' with binding 'b' denied request: mounts[0] is bad"},
		{"it cannot start: Pod ns/p: security.user: is 100000, but", "securityContext.runAsUser is 100000, but"},
		{"it has ended and is restarted: its image was changed", "restarting container: its image was changed"},
		{"node n1 is down", "node n1 is down"},
		{"", ""},
	} {
		got := Stored("", c[0])
		if got != c[1] {
			t.Errorf("%q\n  is %q\nwant %q", c[0], got, c[1])
		}
		if again := Stored("", got); again != got {
			t.Errorf("%q changes once more, to %q", got, again)
		}
	}
}
