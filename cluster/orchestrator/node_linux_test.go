package orchestrator_test

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func curlSecrets(token string) string { return curlAPI(token, "/api/v1/namespaces/default/secrets") }

const (
	secretJSON = `'{"apiVersion": "v1", "kind": "Secret", "metadata": {"generateName": "a"},
		"data": {"a": "c2F2ZWQh"}}'`
	postSecret = " -f -d " + secretJSON
)

func TestRestoreOnANewMachine(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "old", "new")
	old, fresh := machines[0], machines[1]
	old.start("orchestrator up")
	secrets := curlSecrets(old.succeeds("orchestrator token login", ""))
	old.succeeds(secrets+postSecret, "")
	old.succeeds("orchestrator backup ../new/saved && cp /var/lib/orchestrator/secrets.key ../new", "verified")
	old.fails("orchestrator backup .", "directory")
	old.fails("orchestrator restore ../new/saved", "has a store")
	old.check(old.CutPower())

	fresh.fails("orchestrator restore saved", "-key")
	fresh.fails("orchestrator restore saved -key saved", "a secrets.key has 32")
	fresh.fails("head -c -1 saved >cut && orchestrator restore cut -key secrets.key", "not an intact backup")
	fresh.fails("head -c 32 /dev/urandom >wrong && orchestrator restore saved -key wrong", "-without-secrets")
	fresh.fails("echo 'join: [10.0.0.1]' >own.yaml && orchestrator restore saved -key secrets.key -config own.yaml",
		"remove the settings join and token")

	// A node that has left a cluster still has the addresses of its servers.
	fresh.succeeds("mkdir /var/lib/orchestrator && echo 10.0.0.1:7000 >/var/lib/orchestrator/servers", "")
	fresh.succeeds("orchestrator restore saved -key secrets.key", "Restored")
	fresh.start("orchestrator up")
	fresh.succeeds(secrets, "c2F2ZWQh")
}

func TestRestoreInPlace(t *testing.T) {
	skipUnlessLong(t)
	machines := bootMachines(t, "first", "second", "worker")
	first, second, worker := machines[0], machines[1], machines[2]
	first.start("orchestrator up")
	second.join(first, "server")
	worker.join(first, "worker")
	secrets := curlSecrets(first.succeeds("orchestrator token login", ""))
	second.succeeds(secrets+postSecret+" && orchestrator backup saved && "+secrets+" -f -X DELETE", "")

	for _, server := range []*machine{second, first} {
		server.stop()
		server.succeeds("mv /var/lib/orchestrator/store .", "")
	}

	first.fails("orchestrator up", "has no store")
	second.succeeds("orchestrator restore saved", "Restored")
	second.start("orchestrator up")
	first.start("orchestrator join 10.0.0.2")
	first.succeeds(secrets, "c2F2ZWQh")
	if worker.node.Wait() == nil {
		t.Error("the worker has ended without an error")
	}

	worker.start("orchestrator up")
	first.succeeds("orchestrator leave", "has left")
	first.check(first.node.Wait())
	second.succeeds("orchestrator forget worker", "")
	second.fails("orchestrator status | grep -e worker -e first", "")
}

func TestJoinRestartAndLeave(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootMachines(t, "a", "b")
	server, worker := machines[0], machines[1]
	server.start("orchestrator up")
	server.succeeds("cd /var/lib/orchestrator && stat -c %a control kubeconfig", "700\n600")
	server.succeeds(curlSecrets(""), "401")
	secrets := curlSecrets(server.succeeds("orchestrator token login -user ann", ""))
	server.succeeds(secrets, "Forbidden")
	server.succeeds("orchestrator user revoke ann && "+secrets, "Unauthorized")
	server.fails("orchestrator up", "already")
	server.fails("orchestrator join 10.0.0.2", "has started a cluster")
	server.fails("orchestrator forget nobody", "not found")
	server.fails("yes | head -c 4000000 | orchestrator image push - app:1", "not a tar file")
	server.fails("orchestrator image push /bin/sh app:1", "CGO_ENABLED=0")

	revoked := server.succeeds("orchestrator token worker", "")
	server.succeeds("orchestrator token revoke "+state.TokenID(revoked)+" && orchestrator token list", "revoked")
	worker.fails("orchestrator up -existing", "has no node")
	worker.fails("ORCHESTRATOR_TOKEN="+revoked+" orchestrator up", "no server")
	worker.fails("orchestrator join https://10.0.0.1:6443", "give HOST")
	worker.fails("orchestrator up", "has tried to join")
	worker.fails("orchestrator join 10.0.0.1", "set ORCHESTRATOR_TOKEN")
	worker.fails("ORCHESTRATOR_TOKEN="+revoked[:len(revoked)-3]+" orchestrator join 10.0.0.1", "damaged")
	worker.fails("ORCHESTRATOR_TOKEN="+revoked+" orchestrator join 10.0.0.1", "revoked")
	worker.fails("orchestrator up", "has tried to join 10.0.0.1")
	worker.join(server, "worker")
	worker.fails("orchestrator token server", "is a worker")

	worker.stop()
	server.stop()
	server.start("orchestrator up")
	worker.start("orchestrator up")
	worker.succeeds("orchestrator status", "connected to a")
	server.succeeds("orchestrator status", "10.0.0.2")
	server.fails("orchestrator leave", "the only server of the workers b. To leave all the same, use -force")
	worker.succeeds("orchestrator leave", "has left")
	worker.check(worker.node.Wait())
	worker.fails("orchestrator up", "set ORCHESTRATOR_TOKEN")

	// systemd restarts the program, whose settings may have a token.
	withToken := "ORCHESTRATOR_TOKEN=" + strings.TrimSpace(server.succeeds("orchestrator token worker", ""))
	worker.fails(withToken+" orchestrator up -existing", "this node has left its cluster")

	worker.start(withToken + " orchestrator up")
	worker.stop()
	worker.start("orchestrator up -existing")
}

func TestRefusedLeaveChangesNothing(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootProgram(t, learnerName, "", "a", "b")
	first, second := machines[0], machines[1]
	first.start("learners up")
	second.join(first, "server")

	first.fails("learners leave", "no majority would be left")
	first.fails("learners status | grep draining", "")
	first.succeeds("learners status", "Voting servers: 1.")

	// The node still has its credentials.
	first.succeeds("learners token worker", "")
	second.succeeds("learners leave", "has left")
	second.check(second.node.Wait())
	first.stop()
}
