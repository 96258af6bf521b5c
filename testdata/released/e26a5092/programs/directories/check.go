package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"strings"
	"time"

	"example.com/released/internal/check"
)

// started is the line that the image's program adds to its log and to /data/starts at each start.
const started = "started\n"

// podsWithData have a claim or an emptyDir at /data.
var podsWithData = []string{"db-0", "db-1", "single"}

// joinTokenEnds is a little before the end of facts.JoinToken.
var joinTokenEnds = time.Date(2036, time.December, 1, 0, 0, 0, 0, time.UTC)

func checkArchive(s *site) {
	shell("tar --xattrs --xattrs-include='*' --numeric-owner -xpzf '" + archive + "'")

	var f facts
	check.Nil(json.Unmarshal(check.Must(os.ReadFile("facts.json")), &f))
	api := clientOf(f.Kubeconfig)

	// Without a server, the worker has only its directory to go by: its share, its images and its containers' records.
	worker := s.boot("w1", workerAddr, "w1")
	worker.startNode("orchestrator up")

	// The worker waits for a server for some seconds. Meanwhile the backup is restored where the worker cannot see it.
	checkRestore(s, f)

	nodePort := plainClient(workerAddr + ":30080")
	nodePort.awaitText("the worker serves its pods without a server", "/pages/index", "from the ConfigMap")

	server := s.boot("s1", serverAddr, "s1")
	server.startNode("orchestrator up")
	server.waitReady()
	worker.waitReady()

	checkData(api)
	checkPods(api, f)
	checkObjects("the objects read back", api, f)
	checkUsers(api, f)
	plainClient(serverAddr).awaitText("the ingress leads to the worker's pods", "/pages/index", "from the ConfigMap")
	checkNames(api)
	checkJoining(s, server, api, f)
}

// checkRestore restores the backup on a new machine, at an address that no other node knows.
func checkRestore(s *site, f facts) {
	const addr = "10.0.0.2"

	server := s.boot("s2", addr, "s2")
	server.run("orchestrator restore backup -key s1/orchestrator/secrets.key")
	server.startNode("orchestrator up")
	server.waitReady()

	api := clientOf(f.Kubeconfig)
	api.base = "https://" + addr + ":6443"
	checkObjects("the objects of the backup read back", api, f)

	server.powerOff()
}

func checkData(api client) {
	for _, name := range podsWithData {
		api.awaitText(name+" runs again, and adds to its data", fileOfPod(name, "/data/starts"), started+started)
	}

	for _, name := range []string{"db-0", "db-1"} {
		api.awaitText(name+" has the Secret as a file", fileOfPod(name, "/secret/password"), "from the Secret")
		api.awaitText(name+" has the Secret as a variable", fileOfPod(name, "/proc/self/environ"), "PASSWORD=from the Secret")

		const tokenFile = "/var/run/secrets/kubernetes.io/serviceaccount/token"
		check.Eventually(name+" has a token with the role of its account", func() error {
			token, err := api.get(fileOfPod(name, tokenFile))
			if err != nil {
				return err
			}

			_, err = api.withToken(strings.TrimSpace(token)).get(shopPath + "/configmaps/pages")

			return err
		})
	}
}

func checkPods(api client, f facts) {
	check.Eventually("the same pods are ready on the same nodes, and the job stays finished", func() error {
		pods, err := readPods(api)
		if err == nil && !maps.Equal(pods, f.Pods) {
			err = fmt.Errorf("the pods were %v, and are %v", f.Pods, pods)
		}

		return err
	})

	for name, p := range f.Pods {
		logPath := shopPath + "/pods/" + name + "/log"
		if !p.Finished {
			api.awaitText(name+" has the log of both runs", logPath, started+started)
			continue
		}

		text := api.awaitText(name+" has its log", logPath, started)
		check.That(name+" has not run again", text == started, text)
	}
}

func checkObjects(claim string, api client, f facts) {
	check.Eventually(claim, func() error {
		objects, err := readObjects(api)
		if err != nil {
			return err
		}

		return compareJSON("", f.Objects, objects)
	})

	const tooSmall = `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "two"}, "spec": {"size": 0}}`
	api.awaitStatus("the schema of widgets holds", http.MethodPost, widgetsPath, tooSmall, http.StatusUnprocessableEntity)
}

func checkUsers(api client, f facts) {
	ann, bob := api.withToken(f.Login), api.withToken(f.RevokedLogin)

	ann.awaitStatus("a login has the role of its group", http.MethodGet, shopPath+"/configmaps", "", http.StatusOK)
	ann.awaitStatus("a login has the role of its user", http.MethodGet, "/api/v1/nodes", "", http.StatusOK)
	ann.awaitStatus("a login has no other role", http.MethodGet, shopPath+"/secrets", "", http.StatusForbidden)
	bob.awaitStatus("a revoked user stays revoked", http.MethodGet, shopPath+"/configmaps", "", http.StatusUnauthorized)
}

func checkJoining(s *site, server *machine, api client, f facts) {
	listed := server.run("orchestrator token list")
	for _, id := range f.CredentialIDs {
		check.That("the key "+id+" is listed", strings.Contains(listed, id), listed)
	}

	refused := s.boot("w3", "10.0.0.103", "w3")
	refused.startNode("ORCHESTRATOR_TOKEN=" + f.RevokedJoinToken + " orchestrator join " + serverAddr)

	token := f.JoinToken
	if time.Now().After(joinTokenEnds) {
		token = server.run("orchestrator token worker")
	}

	worker := s.boot("w2", newWorkerAddr, "w2")
	worker.startNode("ORCHESTRATOR_TOKEN=" + token + " orchestrator join " + serverAddr)
	worker.waitReady()

	const spare = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "spare"}, "spec": {
		"nodeSelector": {"kubernetes.io/hostname": "w2"},
		"containers": [{"name": "app", "image": "registry.cluster.local/spare:1"}]}}`
	api.awaitStatus("a pod is created", http.MethodPost, shopPath+"/pods", spare, http.StatusCreated)
	api.awaitText("a new worker pulls an image from the registry", shopPath+"/pods/spare/log", started)

	refused.waitNodeEnd()
	api.awaitStatus("a revoked token admits no node", http.MethodGet, "/api/v1/nodes/w3", "", http.StatusNotFound)
}
