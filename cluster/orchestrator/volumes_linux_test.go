package orchestrator_test

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const storingStatefulSet = `kubectl apply -f - <<'EOF'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: registry.cluster.local/shell:1
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: %s, accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
EOF`

// bootWithDatabase returns s1, w1 and w2. The pod db-0 runs on w1, and has written to its claim.
func bootWithDatabase(t *testing.T, class string) []*machine {
	skipUnlessLong(t)
	need.Programs(t, "kubectl")

	machines := bootForRunbook(t, "s1", "w1", "w2")
	s1 := machines[0]
	s1.Env = append(s1.Env, "KUBECONFIG="+s1.Kubeconfig())
	formCluster(s1, machines[1:]...)

	files := imagefile.Layer{}
	s1.check(files.AddProgram("sleep", "sleep"))
	s1.check(files.AddProgram("sh", "sh"))

	archive, err := imagefile.Image{Entrypoint: []string{"/sleep", "1h"}, Layers: []imagefile.Layer{files}}.Archive()
	s1.check(err)
	_, err = s1.Run(s1.ctx, archive, "orchestrator image push - shell:1")
	s1.check(err)

	s1.succeeds("kubectl cordon s1 w2 && "+fmt.Sprintf(storingStatefulSet, class), "")
	s1.awaits(`kubectl exec db-0 -- /sh -c 'echo precious >/data/rows; echo written'`, "written")
	s1.succeeds("kubectl uncordon s1 w2", "")
	return machines
}

func expectDatabaseOn(s1 *machine, node string) {
	s1.t.Helper()
	s1.awaits("kubectl get pod db-0 -o jsonpath='{.spec.nodeName} {.status.phase}'", node+" Running")
	s1.awaits(`kubectl exec db-0 -- /sh -c 'read row </data/rows; echo $row'`, "precious")
}

func TestRunbooksMoveData(t *testing.T) {
	for _, class := range []string{"local-directory", "local-sized"} {
		t.Run(class, func(t *testing.T) {
			machines := bootWithDatabase(t, class)
			s1, w1 := machines[0], machines[1]

			openRunbook(t, workloadsPage, "Move a claim", machines...).follow()
			expectDatabaseOn(s1, "w2")
			w1.succeeds("echo [$(find /var/lib/orchestrator/claims /var/lib/orchestrator/volumes -mindepth 1 2>&-)]",
				"[]")

			openRunbook(t, workloadsPage, "Drain a node with its data", machines...).follow()
			expectDatabaseOn(s1, "w1")

			s1.succeeds("kubectl cordon w2", "")
			openRunbook(t, workloadsPage, "Remove a node that has data", machines...).follow()
			expectDatabaseOn(s1, "s1")
		})
	}
}

func TestRunbookAbandonAMove(t *testing.T) {
	machines := bootWithDatabase(t, "local-directory")
	s1, w2 := machines[0], machines[2]

	// The budget holds the move up until the power is cut.
	s1.succeeds("kubectl create poddisruptionbudget db --selector app=db --min-available 1", "")
	s1.awaits("kubectl get poddisruptionbudget db -o jsonpath='healthy: {.status.currentHealthy}'", "healthy: 1")
	s1.succeeds("orchestrator volume move data-db-0 w2 >/dev/null 2>&1 &", "")
	s1.awaits("orchestrator volume list", "cannot be evicted")
	w2.check(w2.CutPower())

	openRunbook(t, workloadsPage, "Cancel a move", machines...).follow()
	expectDatabaseOn(s1, "w1")
}

func TestRunbooksBackUpAndRestoreAClaim(t *testing.T) {
	machines := bootWithDatabase(t, "local-directory")
	s1 := machines[0]

	s1.fails("orchestrator volume backup data-db-0 live.tar.gz", "use -live")
	s1.succeeds("orchestrator volume backup -live data-db-0 - | tar -xzO rows", "precious")
	openRunbook(t, workloadsPage, "Back up a claim", machines...).follow()

	s1.awaits(`kubectl exec db-0 -- /sh -c 'echo spoilt >/data/rows; echo written'`, "written")
	s1.fails("head -c 100 db.tar.gz >cut && orchestrator volume restore -force data-db-0 cut", "incomplete")
	s1.fails("orchestrator volume restore -force data-db-0 - <cut", "incomplete")

	book := openRunbook(t, workloadsPage, "Restore a claim", machines...)
	book.followBlock()
	expectDatabaseOn(s1, "w1")

	s1.succeeds("kubectl delete statefulset db && kubectl delete pvc data-db-0", "")
	book.followBlock()
	s1.succeeds(fmt.Sprintf(storingStatefulSet, "local-directory"), "")
	expectDatabaseOn(s1, "w2")
}

func TestRunbookClusterRestoredToBeforeAMove(t *testing.T) {
	machines := bootWithDatabase(t, "local-directory")
	s1 := machines[0]
	s1.succeeds("orchestrator backup saved && orchestrator volume move data-db-0 w2", "is on w2")
	expectDatabaseOn(s1, "w2")

	for _, m := range machines {
		m.stopUnit()
	}

	s1.succeeds("mv /var/lib/orchestrator/store /var/lib/old-store && orchestrator restore saved", "")
	s1.start("orchestrator up")
	for _, m := range machines[1:] {
		m.startUnit()
	}

	openRunbook(t, workloadsPage, "Reattach a claim after a cluster restore", machines...).follow()
	expectDatabaseOn(s1, "w2")
}
