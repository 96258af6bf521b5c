package orchestrator_test

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// curlAPI returns a command that asks the API of the machine's node. Further options may follow.
func curlAPI(token, path string) string {
	return "curl -qksS -H 'Content-Type: application/json' -H 'Authorization: Bearer " + token +
		"' https://127.0.0.1:6443" + path
}

func TestProgramOfTheDocs(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootProgram(t, "arcade", "custom: {image: registry.cluster.local/game:2}", "a")[0]
	m.start("arcade up")

	token := m.succeeds("arcade token login", "")
	create := curlAPI(token, "/apis/arcade.example/v1/namespaces/default/rooms") + " -d "
	room := func(name, spec string) string {
		return `'{"apiVersion": "arcade.example/v1", "kind": "Room", "metadata": {"name": "` + name + `"}, ` +
			`"spec": ` + spec + `}'`
	}

	m.succeeds(create+room("lobby", `{"map": "dust", "servers": 2}`)+" -f", "lobby")
	m.succeeds(create+room("attic", `{"map": "ice", "servers": 0}`)+" -f", "attic")
	m.succeeds(create+room("hall", `{"map": "ice", "servers": 11}`), "at most 10 servers")

	// The image does not exist, so the pods do not get ready.
	listPods := curlAPI(token, "/api/v1/namespaces/default/pods")
	m.succeeds("until [ $("+listPods+" | grep -o dust | wc -l) = 2 ]; do sleep 0.1; done", "")
	m.succeeds(listPods, "registry.cluster.local/game:2")

	m.succeeds("arcade room list", "default/attic: map ice, 0 of 0 servers ready\ndefault/lobby: map dust")
	if said := m.succeeds("arcade room list -map dust", ""); said != "default/lobby: map dust, 0 of 2 servers ready" {
		t.Errorf("with -map, the command prints %q", said)
	}
}

func TestExtendedProgram(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootProgram(t, extendedName, "custom: {color: red}", "a", "b")
	server, worker := machines[0], machines[1]

	said := server.start("my-program up")
	for _, want := range []string{"MY_PROGRAM_TOKEN=TOKEN my-program join 10.0.0.1:7000", `"level":"INFO"`} {
		if !strings.Contains(said, want) {
			t.Errorf("the node's output lacks %s:\n%s", want, said)
		}
	}

	worker.join(server, "worker")
	server.succeeds("my-program describe",
		"dir /var/lib/my-program, addons [always ingress red_server], tuned true, API true, images true")
	worker.succeeds("my-program describe", "addons [always ingress red_worker], tuned true, API false, images true")
	worker.fails("my-program fail", "is a worker")

	// The program's addon has replaced the gateway.
	server.fails("curl -sS http://127.0.0.1/", "connect")

	token := server.succeeds("my-program token login", "")
	server.succeeds(curlAPI(token, "/api/v1/nodes/a"), `"color":"red"`)
	server.succeeds("until "+curlAPI(token, "/api/v1/nodes/a")+` | grep -q '"pods":"250"'; do sleep 0.1; done`, "")
	server.succeeds(curlAPI(token, "/api/v1/nodes/b"), `"pods":"7"`)
	server.succeeds(curlSecrets(token)+" -d "+secretJSON, "the program admits none")

	// This is more than the sockets hold, so it passes only if the node writes while it reads.
	server.succeeds("head -c 5000000 /dev/urandom >sent && my-program echo <sent | cmp - sent", "")
	server.fails("my-program fail", "so far so good\nmy-program fail: but no further")
	server.fails("my-program panic", "panic: on purpose")

	server.succeeds(`my-program follow >followed 2>&1 &
		until grep -q 'first line' followed; do sleep 0.1; done
		kill $!
		until [ -e /var/lib/my-program/caller-has-gone ]; do sleep 0.1; done`, "")

	// Without a token, the role comes from the directory.
	worker.stop()
	worker.start("my-program up")
	worker.succeeds("my-program describe", "red_worker")
}
