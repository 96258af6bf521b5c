package orchestrator_test

import (
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/internal/need"
)

func TestRunbookShareAClusterBetweenTeams(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "kubectl")

	const page, setUp = "teams.md", "Set up the servers"
	machines := bootMachines(t, "s1", "w1")
	s1, w1 := machines[0], machines[1]

	writeText(t, filepath.Join(s1.Home, "s1.yaml"), firstBlock(readSections(page)[setUp], "yaml"))
	s1.start("orchestrator up -config s1.yaml")
	w1.join(s1, "worker")
	s1.Env = append(s1.Env, "KUBECONFIG="+s1.Kubeconfig())
	s1.pushBusybox()

	for _, heading := range []string{setUp, "Add a team", "Check it"} {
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

	openRunbook(t, page, "When a person leaves", machines...).follow()
	s1.fails(reviewAsAccount, "Unauthorized")
	s1.fails("kubectl --kubeconfig ann.yaml -n a get pods", "logged in")
}
