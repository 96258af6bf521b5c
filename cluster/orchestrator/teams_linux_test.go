package orchestrator_test

import (
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func TestRunbookShareAClusterBetweenTeams(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "kubectl")
	need.LoopDisks(t)

	const page, setUp = "multi-tenancy.md", "Set up the servers"
	machines := bootMachines(t, "s1", "w1")
	s1, w1 := machines[0], machines[1]

	writeText(t, filepath.Join(s1.Home, "s1.yaml"), firstBlock(readSections(page)[setUp], "yaml"))
	s1.start("orchestrator up -config s1.yaml")
	w1.join(s1, "worker")
	s1.Env = append(s1.Env, "KUBECONFIG="+s1.Kubeconfig())
	s1.pushBusybox()

	for _, heading := range []string{setUp, "Add a team", "Verify the isolation"} {
		openRunbook(t, page, heading, machines...).follow()
	}

	// The other ways onto a server, which the page's policy closes too.
	const runAsBob = "kubectl --kubeconfig bob.yaml -n b run spy --image registry.cluster.local/busybox:1 --overrides "
	for spec, refusal := range map[string]string{
		`"tolerations": [{"operator": "Exists"}]`:                   "must not tolerate the servers",
		`"tolerations": [{"key": "servers", "operator": "Exists"}]`: "must not tolerate the servers",
		`"priorityClassName": "system-node-critical"`:               "must not have a priority of the system",
	} {
		s1.fails(runAsBob+`'{"spec": {`+spec+`}}'`, refusal)
	}

	// The ways past the quota, and the way to keep other teams off a node.
	const unlimited = `"containers": [{"name": "spy", "image": "spy", "resources": {"limits": {"memory": "0"}}}]`
	const repellent = `"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": ` +
		`[{"topologyKey": "kubernetes.io/hostname", "labelSelector": {}, "namespaces": ["a"]}]}}`
	for spec, refusal := range map[string]string{
		unlimited: "minimum memory usage per Container is 4Mi",
		repellent: "exceeded quota: affinity",
		`"resources": {"limits": {"memory": "64Gi"}}`: "requested: limits.memory=64Gi",
	} {
		s1.fails(runAsBob+`'{"spec": {`+spec+`}}'`, refusal)
	}

	checkTeamsPriority(s1)
	checkTeamsDisk(s1)

	// A DaemonSet passes the policy, and gets no pod on the server.
	s1.succeeds(`kubectl --kubeconfig ann.yaml -n a apply -f - <<'EOF'
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      containers: [{name: agent, image: "registry.cluster.local/busybox:1", command: [busybox, sleep, "3600"]}]
EOF
kubectl -n a rollout status daemonset agent`, "successfully rolled out")
	s1.fails("kubectl get pods -A -o wide | grep -w s1", "")

	// A token that Ann has made ends when she leaves.
	const reviewAsAccount = "kubectl --kubeconfig account.yaml auth whoami"
	s1.succeeds(`cp bob.yaml account.yaml && export KUBECONFIG=account.yaml &&
kubectl config set-credentials account --token "$(kubectl --kubeconfig ann.yaml -n a create token default --duration 87600h)" &&
kubectl config set-context --current --user account`, "")
	s1.succeeds(reviewAsAccount, "system:serviceaccount:a:default")

	openRunbook(t, page, "Revoke a user's access", machines...).follow()
	s1.fails(reviewAsAccount, "Unauthorized")
	s1.fails("kubectl --kubeconfig ann.yaml -n a get pods", "logged in")
}

const (
	asAnn    = "kubectl --kubeconfig ann.yaml -n a "
	runAsAnn = asAnn + "run try --image registry.cluster.local/busybox:1 --restart Never --override-type strategic "
)

func checkTeamsPriority(s1 *machine) {
	const run = runAsAnn + "--dry-run=server --overrides "
	s1.fails(run+`'{"spec": {"priority": 5}}'`, "spec.priority must be left out")

	s1.succeeds("kubectl create priorityclass usual --value 5 --global-default", "")
	s1.fails(run+"{}", "above the team's own")

	s1.succeeds("kubectl label namespace a max-priority=5", "")
	s1.succeeds(run+"{}", "created")
	s1.fails(run+`'{"spec": {"priorityClassName": "add-on"}}'`, "above the team's own")
	s1.succeeds("kubectl delete priorityclass usual", "")
}

func checkTeamsDisk(s1 *machine) {
	createClaim := func(spec string) string {
		return asAnn + `create -f - <<'EOF'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}, ` + spec + `}
EOF`
	}

	for _, class := range []string{"''", "local-directory", "local-sizde"} {
		s1.fails(createClaim("storageClassName: "+class), "must have the class local-sized")
	}
	s1.succeeds(createClaim(""), "created")
	s1.fails(asAnn+"annotate pvc data volume.beta.kubernetes.io/storage-class=", "only in storageClassName")

	// fill writes 32 MiB to a file, in a pod with a volume at /v and a limit on disk.
	fill := func(file, volume, limit string) string {
		return runAsAnn + `--overrides '{"spec": {"volumes": [{"name": "v", ` + volume + `}], "containers": [{
"name": "try", "volumeMounts": [{"name": "v", "mountPath": "/v"}],
"resources": {"limits": {"ephemeral-storage": "` + limit + `"}},
"command": ["sh", "-c", "busybox dd if=/dev/zero of=` + file + ` bs=1M count=32 && busybox sleep 3600"]}]}}'`
	}

	const emptyDir = `"emptyDir": {}`
	s1.fails(fill("/f", emptyDir, "0"), "minimum ephemeral-storage")
	s1.fails(fill("/f", `"csi": {"driver": "disks.example.com"}`, "8Mi"), "through a claim")

	for _, c := range []struct{ file, volume, ask, want string }{
		{"/v/f", `"persistentVolumeClaim": {"claimName": "data"}`, "logs try", "No space left"},
		{"/v/f", emptyDir, "get pod try -o yaml", "Evicted"},
		{"/f", emptyDir, "get pod try -o yaml", "Evicted"},
	} {
		s1.succeeds(fill(c.file, c.volume, "8Mi"), "created")
		s1.succeeds(asAnn+"wait pod try --for jsonpath={.status.phase}=Failed --timeout 3m", "")
		s1.succeeds(asAnn+c.ask, c.want)
		s1.succeeds(asAnn+"delete pod try", "")
	}

	s1.succeeds(asAnn+"delete pvc data", "")
}
