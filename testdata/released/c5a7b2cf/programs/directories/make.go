package main

import (
	"encoding/json"
	"net/http"
	"os"

	"example.com/released/internal/check"
)

// earlier is the folder of v0.4.0's program, in the shell's syntax.
const earlier = `"$RELEASED/../00292731/programs/directories"`

// makeArchive runs a cluster, stops its nodes while the containers run, turns the machines off, and packs their disks.
func makeArchive(s *site) {
	server := s.boot("s1", serverAddr, "s1")
	server.startNode("sandbox up")
	server.waitReady()
	pushImage(server)
	server.run("sandbox pool set small registry.cluster.local/app:1 -buffer 0 -memory 64 -disk 16 -pids 64")

	f := facts{
		Kubeconfig: server.run("sandbox kubeconfig -ttl 876000h"),
		Key:        server.run("sandbox key create ann -sandboxes 9 -rate 321 -requests 123"),
	}
	api, service := clientOf(f.Kubeconfig), s.sandboxService(f.Key)
	makeSandbox(service, "kept", "s1")

	worker := s.boot("w1", workerAddr, "w1")
	worker.startNode("SANDBOX_TOKEN=" + server.run("sandbox token worker") + " sandbox join " + serverAddr)
	worker.waitReady()

	// The other sandboxes run on the worker.
	header := map[string]string{"Content-Type": "application/merge-patch+json"}
	api.sendWith(header, "PATCH /api/v1/nodes/s1", `{"spec": {"unschedulable": true}}`, http.StatusOK, "")

	for _, name := range []string{"saved", "woken"} {
		makeSandbox(service, name, "w1")
		service.expect("POST /v1/sandboxes/"+name+"/sleep", "", http.StatusOK, `"state":"asleep"`)
	}
	service.expect("POST /v1/sandboxes/woken/start", "", http.StatusOK)
	service.expect("PUT /v1/sandboxes/woken/files/work/later", "since the save", http.StatusOK)

	server.run("sandbox uncordon s1")
	createObjects(api)
	f.Sandbox = readSandboxes(service)
	prolongExpiries(server)

	worker.stopNode()
	server.stopNode()
	worker.powerOff()
	server.powerOff()

	check.Nil(os.WriteFile("facts.json", check.Must(json.MarshalIndent(f, "", " ")), 0o600))
	shell("tar --xattrs --xattrs-include='*' --numeric-owner --sparse -czf '" + archive + "' facts.json s1 w1")
}

// pushImage writes an archive as "docker save" does.
func pushImage(server *machine) {
	shell(`mkdir -p image/bin && cd image
		gcc -Os -s -static -nostdlib -fno-stack-protector -o bin/sleep ` + earlier + `/image/app.c
		touch bin/removed
		tar -cf layer.tar bin
		printf '{"os": "linux", "architecture": "amd64", "config": {"Cmd": ["sleep"], "Env": ["PATH=/bin"]},
			"rootfs": {"type": "layers", "diff_ids": ["sha256:%.64s"]}}' "$(sha256sum layer.tar)" >config.json
		echo '[{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}]' >manifest.json
		tar -cf ../app.tar manifest.json config.json layer.tar`)

	server.run("sandbox image push app.tar app:1")
}

func makeSandbox(service client, name, node string) {
	const options = `{"pool": "small", "ttl": 3600, "sleep": true, "labels": {"team": "a"}, "allow": ["192.0.2.0/24"]}`
	box := "/v1/sandboxes/" + name

	service.expect("PUT "+box, options, http.StatusOK, `"node":"`+node+`"`)
	service.expect("PUT "+box+"/files/work/note?mode=750", "the work of "+name, http.StatusOK)
	service.expect("DELETE "+box+"/files/bin/removed", "", http.StatusOK)
}

// createObjects creates the pod and the set that names.go looks at.
func createObjects(api client) {
	const pod = `"spec": {"nodeName": "w1", "containers": [{"name": "app", "image": "registry.cluster.local/app:1",
		"readinessProbe": {"httpGet": {"path": "/bin/removed", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 60}}]}`

	api.expect("POST /api/v1/namespaces", `{"metadata": {"name": "shop"}}`, http.StatusCreated)
	api.awaitStatus("the pod is created", http.MethodPost, shopPath+"/pods",
		`{"metadata": {"name": "db-0"}, `+pod+`}`, http.StatusCreated)
	api.expect("POST /apis/apps/v1/namespaces/shop/deployments", `{"metadata": {"name": "rooms"}, "spec": {
		"selector": {"matchLabels": {"app": "rooms"}},
		"template": {"metadata": {"labels": {"app": "rooms"}}, `+pod+`}}}`, http.StatusCreated)
	api.awaitText("the pod runs", fileOfPod("db-0", "/bin/removed"), "")
}

// prolongExpiries runs v0.4.0's taker, since the service lets no sandbox live for more than a day.
func prolongExpiries(server *machine) {
	shell("grep -v ^custom config.yaml >taker.yaml")
	server.stopNode()
	server.startNode("taker up -config taker.yaml")
	server.waitReady()
	server.run("taker prolong -config taker.yaml")

	// The worker gets the new expiries before it stops.
	shell("sleep 20")
}
