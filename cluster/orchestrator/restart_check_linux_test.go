package orchestrator_test

import (
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestStatusForeseesAFailedRestart(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "a", "b")
	server, worker := machines[0], machines[1]
	server.start("orchestrator up")
	worker.join(server, "worker")

	const check = "orchestrator status -check -ignore TooFewServers"
	const inDir = "cd /var/lib/orchestrator && "
	for _, c := range []struct{ damage, says, repair string }{
		{"mv credentials/node.key .", "node.key: no such file", "mv node.key credentials"},
		{"cp -p secrets.key key && truncate -s 3 secrets.key", "secrets.key is damaged", "mv key secrets.key"},
		{"mv credentials/authority.json . && echo x >credentials/authority.json", "damaged", "mv authority.json credentials"},
		{"ln -s /elsewhere moved-to", "has moved to /elsewhere", "rm moved-to"},
	} {
		server.succeeds(check, "")
		server.succeeds(inDir+c.damage, "")
		server.fails(check, "RestartWouldFail")
		server.succeeds("orchestrator status", c.says)
		server.succeeds(inDir+c.repair, "")
	}

	worker.succeeds(check, "")
	worker.succeeds(inDir+"rm worker/node.key", "")
	worker.fails(check, "RestartWouldFail")
	server.awaits("orchestrator status", "RestartWouldFail: stat /var/lib/orchestrator/worker/node.key")
}
