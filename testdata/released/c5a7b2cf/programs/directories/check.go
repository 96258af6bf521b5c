package main

import (
	"crypto/tls"
	"encoding/json"
	"net/http"
	"os"

	"example.com/released/internal/check"
)

func (s *site) sandboxService(key string) client {
	return client{base: "https://" + serverAddr + ":8443", token: key, tls: &tls.Config{RootCAs: s.roots}}
}

func checkArchive(s *site) {
	shell("tar --xattrs --xattrs-include='*' --numeric-owner -xpzf '" + archive + "'")

	var f facts
	check.Nil(json.Unmarshal(check.Must(os.ReadFile("facts.json")), &f))
	api, service := clientOf(f.Kubeconfig), s.sandboxService(f.Key)

	server := s.boot("s1", serverAddr, "s1")
	worker := s.boot("w1", workerAddr, "w1")
	server.startNode("sandbox up")
	worker.startNode("sandbox up")
	server.waitReady()
	worker.waitReady()

	service.awaitText("the saved sandbox sleeps", "/v1/sandboxes/saved", `"state":"asleep"`)
	check.Nil(compareJSON("sandboxes", f.Sandbox, readSandboxes(service)))
	server.run("sandbox key list | grep -w 321 | grep -w 123")

	for _, name := range []string{"kept", "woken"} {
		service.awaitText(name+" has ended with its machine", "/v1/sandboxes/"+name, `"reason":"Rebooted"`)
		service.awaitText("its node serves its files", "/v1/sandboxes/"+name+"/files/work/note", name)
		service.expect("GET /v1/sandboxes/"+name, "", http.StatusOK, `"expires":"2125-`)
		checkStart(service, name)
	}
	checkStart(service, "saved")

	// Today's code merges the release's kept layer into the release's save.
	service.expect("POST /v1/sandboxes/woken/sleep", "", http.StatusOK, `"state":"asleep"`)
	checkStart(service, "woken")
	service.expect("GET /v1/sandboxes/woken/files/work/later", "", http.StatusOK, "since the save")

	checkRoutes(service)
	checkStatus(server)
	api.awaitText("the pod runs again", fileOfPod("db-0", "/bin/removed"), "")
	api.awaitText("the node lists its running pods", nodeProxy+"/runningpods", "db-0")
	checkNames(api)
}

// readSandboxes leaves out the members that change when a machine restarts.
func readSandboxes(service client) any {
	sandboxes := map[string]any{}
	for _, name := range []string{"kept", "saved", "woken"} {
		var box map[string]any
		check.Nil(service.getJSON("/v1/sandboxes/"+name, &box))

		for _, member := range []string{"state", "message", "expires"} {
			delete(box, member)
		}
		sandboxes[name] = box
	}

	return sandboxes
}

// checkStart starts a sandbox, which must have all that makeSandbox has given it.
func checkStart(service client, name string) {
	box := "/v1/sandboxes/" + name

	service.expect("POST "+box+"/start", `{"ttl": 3600}`, http.StatusOK, `"state":"running"`)
	service.expect("GET "+box+"/files/work/note", "", http.StatusOK, "the work of "+name)
	service.expect("GET "+box+"/stat/work/note", "", http.StatusOK, `750"`)
	service.expect("GET "+box+"/files/bin/removed", "", http.StatusNotFound)
	service.expect("GET "+box+"/allow", "", http.StatusOK, "192.0.2.0/24")
	service.expect("POST "+box+"/run", `{"args": ["sleep", "exit"]}`, http.StatusOK, `"code":0`)
}

func checkStatus(server *machine) {
	var status any
	check.Nil(json.Unmarshal([]byte(server.run("sandbox status -json")), &status))

	names := nameSet{}
	names.addMembers("", status)

	for _, name := range []string{
		"node", "role", "ready", "leader", "voters", "failureTolerance", "pods", "localPods", "lastBackup", "problems",
		"nodes[].name", "nodes[].role", "nodes[].state", "nodes[].address", "nodes[].vote", "nodes[].cordoned",
		"nodes[].draining",
	} {
		check.That("status -json has "+name, names["."+name], status)
	}
}
