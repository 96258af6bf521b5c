package orchestrator_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestRunbookEqualMachines(t *testing.T) {
	skipUnlessLong(t)
	t.Parallel()
	machines := bootMachines(t, "s1", "s2", "s3", "w1")
	openRunbook(t, "configuration.md", "Start the machines", machines...).follow()

	for _, server := range machines[:3] {
		server.succeeds("while test -e /var/lib/orchestrator/bootstrap; do sleep 0.1; done", "")
	}
}

func TestBootstrapIsAnOrderForOneDisk(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	const withToken = "ORCHESTRATOR_TOKEN=$(sed -n 's/^servers: //p' tokens) "
	const withWorkerToken = "ORCHESTRATOR_TOKEN=$(sed -n 's/^workers: //p' tokens) "

	m.succeeds("orchestrator token new >tokens", "")
	m.fails("orchestrator bootstrap 10.0.0.1", "the token for servers")
	m.fails(withWorkerToken+"orchestrator bootstrap 10.0.0.1", "the token for servers")
	m.fails(withToken+"orchestrator bootstrap -expect 10 10.0.0.1", "-expect is 10")
	m.fails("orchestrator up -existing", "has no node")

	m.succeeds(withToken+"orchestrator bootstrap 10.0.0.1", "a is prepared")
	m.fails("orchestrator join 10.0.0.2", "ORCHESTRATOR_TOKEN")
	m.succeeds("test ! -e /var/lib/orchestrator/bootstrap", "")
	m.fails("orchestrator up -existing", "has tried to join 10.0.0.2")

	m.succeeds(withToken+"orchestrator bootstrap 10.0.0.1", "a is prepared")
	m.start("orchestrator up -existing")
	m.succeeds("test ! -e /var/lib/orchestrator/bootstrap", "")
	m.succeeds(withToken+"orchestrator bootstrap 10.0.0.1", "nothing is changed")

	m.stop()
	m.start("orchestrator up -existing")
	m.succeeds("orchestrator status", "Voting servers: 1.")

	// A restore leaves a store without these.
	m.succeeds("rm /var/lib/orchestrator/kubeconfig /var/lib/orchestrator/servers", "")
	m.succeeds(withToken+"orchestrator bootstrap 10.0.0.1", "nothing is changed")
}
