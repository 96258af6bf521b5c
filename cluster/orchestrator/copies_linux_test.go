package orchestrator_test

import (
	"strings"
	"testing"
)

func TestRunbookTwoClusters(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3", "w1")
	s1, s2, s3, w1 := machines[0], machines[1], machines[2], machines[3]
	formCluster(s1, s2, s3, w1)
	s1.awaits("orchestrator status", "1 server may fail.")
	s1.succeeds("orchestrator backup ../s2/saved", "verified")

	// s2 becomes a twin, which the worker follows while the other servers are stopped.
	s2.stopUnit()
	s2.succeeds("mv /var/lib/orchestrator/store store.old", "")
	s2.fails("orchestrator restore saved", "other servers of the cluster are running: s1, s3")
	s2.succeeds("orchestrator restore -force saved", "Restored")
	s2.start("orchestrator up")

	s1.stopUnit()
	s3.stopUnit()
	if w1.node.Wait() == nil {
		t.Error("the worker has ended without an error")
	}

	w1.start("orchestrator up")
	s3.startUnit()
	s1.start("orchestrator up")

	book := openRunbook(t, runbooksPage, "Resolve a split brain", machines...)
	book.followBlock()
	w1.awaits("orchestrator status", "a cluster that this worker has left")

	book.followBlock()
	if w1.node.Wait() == nil {
		t.Error("the worker has ended without an error")
	}

	w1.start("orchestrator up")
}

func TestRunbookClonedWorker(t *testing.T) {
	skipUnlessLong(t)
	machines := bootMachines(t, "s1", "w1", "copy")
	s1, w1, clone := machines[0], machines[1], machines[2]
	formCluster(s1, w1)

	w1.stop()
	w1.succeeds("cp -a /var/lib/orchestrator ../copy/image", "")
	w1.start("orchestrator up")

	clone.succeeds("cp -a image /var/lib/orchestrator", "")
	for range 2 {
		clone.fails("orchestrator up", "another machine has this worker's key")
	}
	clone.fails("orchestrator leave -force", "")

	openRunbook(t, runbooksPage, "A worker was cloned", machines...).follow()
	w1.succeeds("orchestrator status", "is connected to s1")

	clone.succeeds("mkdir -p /var/lib/orchestrator && cp -a image/. /var/lib/orchestrator", "")
	clone.fails("orchestrator up", "another machine has this worker's key")
	if said := clone.succeeds("orchestrator uninstall -force", "is removed"); strings.Contains(said, "forget") {
		t.Errorf("uninstall says %q", said)
	}
}
