package orchestrator_test

import (
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestRunbookLostMajority(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "first", "second")
	first, second := machines[0], machines[1]
	first.start("orchestrator up")
	second.join(first, "server")
	second.succeeds("orchestrator status", "Voting servers: 2.")
	second.succeeds("orchestrator status", "No server may fail now. Add servers")

	secrets := curlSecrets(first.succeeds("orchestrator token login", ""))
	second.succeeds(secrets+postSecret, "")
	second.fails("orchestrator recover", "the node is running")
	second.stop()
	second.fails("orchestrator recover", "running: first")

	second.start("orchestrator up")
	first.check(first.CutPower())
	second.fails("orchestrator backup saved", "orchestrator recover")
	second.fails("orchestrator status", "no majority")

	second.check(second.node.Signal(syscall.SIGKILL))
	second.node.Wait()
	second.succeeds("orchestrator backup saved", "is not running")
	second.succeeds("orchestrator recover -dry-run", "term")
	second.succeeds("orchestrator recover", "The other servers were first.")
	second.start("orchestrator up -existing")
	second.succeeds(secrets, "c2F2ZWQh")
	second.succeeds("orchestrator status", "Voting servers: 1.")
}

func TestRunbookRotationAndLostKey(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "old", "new")
	old, fresh := machines[0], machines[1]
	old.start("orchestrator up")

	secrets := curlSecrets(old.succeeds("orchestrator token login", ""))
	old.succeeds(secrets+postSecret+" && orchestrator rotate && "+secrets, "c2F2ZWQh")
	old.succeeds("orchestrator rotate -logins && "+secrets, "Unauthorized")
	old.succeeds("until orchestrator status | grep 'Last backup'; do sleep 0.1; done", "/backups/old-")
	old.succeeds("orchestrator backup ../new/saved", "verified")
	old.check(old.CutPower())

	fresh.succeeds("orchestrator restore -without-secrets saved", "The Secret default/a")
	fresh.start("orchestrator up")

	secrets = curlSecrets(fresh.succeeds("orchestrator token login", ""))
	fresh.succeeds(secrets+postSecret+" && "+secrets, "c2F2ZWQh")
}

func TestRangesThatContradictTheMachineOrTheClusterAreRefused(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	upWith := func(network string) string {
		return "echo 'network: " + network + "' >other.yaml && orchestrator up -config other.yaml"
	}

	m.fails(upWith("{services: [10.0.0.0/16]}"), "network.services: has 10.0.0.0/16, which overlaps")
	m.succeeds("test ! -e /var/lib/orchestrator/store", "")

	m.start("orchestrator up")
	m.runWebPod("a")
	m.stop()
	m.fails(upWith("{services: [10.97.0.0/16]}"), "network.services: is [10.97.0.0/16]; the cluster has")
	m.fails(upWith("{pods: [10.245.0.0/16]}"), "network.pods: is [10.245.0.0/16]")

	// Ranges may grow.
	m.succeeds("echo 'network: {services: [10.96.0.0/15], pods: [10.244.0.0/15]}' >wider.yaml", "")
	m.start("orchestrator up -config wider.yaml")

	// A new disk must not become a new cluster.
	m.stop()
	m.fails("rm -r /var/lib/orchestrator/store/* && orchestrator up -existing", "has no store")
}
