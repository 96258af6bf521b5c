package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"

	"example.com/released/internal/check"
)

// makeArchive runs a cluster, stops its nodes while the containers run, turns the machines off, and packs their disks.
func makeArchive(s *site) {
	server := s.boot("s1", serverAddr, "s1")
	server.startNode("sandbox up")
	server.waitReady()

	f := facts{Kubeconfig: server.run("sandbox kubeconfig -ttl 876000h")}
	api := clientOf(f.Kubeconfig)
	check.Nil(os.WriteFile("kubeconfig", []byte(f.Kubeconfig), 0o600))

	pushImage(server)
	apply("cat admission.yaml")
	awaitAdmission(api, "earlier")
	apply("cat objects.yaml")
	awaitStarts(api, "db-0", 1)
	server.run("sandbox volume backup -live shop/data-db-0 claim.tar.gz")

	worker := s.boot("w1", workerAddr, "w1")
	worker.startNode("SANDBOX_TOKEN=" + server.run("sandbox token worker") + " sandbox join " + serverAddr)
	worker.waitReady()

	server.run("sandbox volume move shop/data-db-0 w1")
	awaitStarts(api, "db-0", 2)

	makeSandbox(&f, server)
	takePod(&f, server, api)

	apply("sed s/earlier/later/ admission.yaml")
	awaitAdmission(api, "later")
	saveScheduledBackup(server)
	recordFacts(&f, s, api)

	// The worker saves its share as it stops.
	worker.stopNode()
	server.stopNode()
	worker.powerOff()
	server.powerOff()

	check.Nil(os.WriteFile("facts.json", check.Must(json.MarshalIndent(f, "", " ")), 0o600))
	shell("tar --xattrs --xattrs-include='*' --numeric-owner --sparse -czf '" + archive + "' facts.json claim.tar.gz s1 w1")
}

// pushImage writes an archive as "docker save" does.
func pushImage(server *machine) {
	shell(`mkdir -p image/bin && cd image
		gcc -Os -s -static -nostdlib -fno-stack-protector -o bin/sleep "$RELEASED/programs/directories/image/app.c"
		tar -cf layer.tar bin
		printf '{"os": "linux", "architecture": "amd64", "config": {"Cmd": ["sleep"], "Env": ["PATH=/bin"]},
			"rootfs": {"type": "layers", "diff_ids": ["sha256:%.64s"]}}' "$(sha256sum layer.tar)" >config.json
		echo '[{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}]' >manifest.json
		tar -cf ../app.tar manifest.json config.json layer.tar`)

	server.run("sandbox image push app.tar app:1")
}

// apply applies the manifests that a command prints in this program's folder.
func apply(command string) {
	shell(`(cd "$RELEASED/programs/directories" && ` + command + `) | KUBECONFIG=kubeconfig HOME=$PWD kubectl apply -f -`)
}

// makeSandbox leaves a sandbox with an allow list, a host name, a snapshot, and the records of two commands.
func makeSandbox(f *facts, server *machine) {
	server.run("sandbox pool set small registry.cluster.local/app:1 -buffer 1 -memory 64 -disk 16 -pids 64")
	f.Key = server.run("sandbox key create ann -sandboxes 5 -snapshots 2")
	f.RevokedKey = server.run("sandbox key create bob")
	server.run("sandbox key revoke bob")

	service := server.site.sandboxService(f.Key)
	service.awaitText("the pool has a sandbox", "/pools", `"ready":1`)
	service.expect("PUT /sandboxes/old", `{"pool": "small", "allow": ["192.0.2.0/24"]}`, http.StatusOK)
	service.expect("PUT /sandboxes/old/files/work/note", note, http.StatusOK)
	service.expect("PUT /sandboxes/old/commands/ended", `{"args": ["sleep", "exit"]}`, http.StatusOK)
	service.expect("PUT /sandboxes/old/commands/running", `{"args": ["sleep", "wait"]}`, http.StatusOK)
	service.expect("PUT /sandboxes/old/ports/8080", "", http.StatusOK)
	service.expect("PUT /snapshots/saved", `{"sandbox": "old"}`, http.StatusOK)
	service.awaitText("the pool has another sandbox", "/pools", `"ready":1`)
}

func takePod(f *facts, server *machine, api client) {
	shell("grep -v ^custom config.yaml >taker.yaml")
	server.stopNode()
	server.startNode("taker up -config taker.yaml")
	server.waitReady()

	server.run("taker prolong -config taker.yaml")
	f.TakenPod = server.run("taker take -config taker.yaml")

	check.Eventually("db-0, the taken pod and its successor in the pool run", func() (err error) {
		f.Pods, err = readPods(api)
		if err == nil && len(f.Pods) != 3 {
			return fmt.Errorf("the pods are %v", f.Pods)
		}

		return err
	})
}

// A server that has no backup saves one when it starts.
func saveScheduledBackup(server *machine) {
	server.stopNode()
	shell("rm " + scheduledBackup)
	server.startNode("sandbox up")
	server.waitReady()

	check.Eventually("the server saves a backup", func() error {
		return exec.Command("sh", "-c", "ls "+scheduledBackup).Run()
	})
}

func recordFacts(f *facts, s *site, api client) {
	checkPods(api, *f)
	f.Objects = check.Must(readObjects(api))

	service := s.sandboxService(f.Key)
	service.awaitText("the commands are kept", "/sandboxes/old/commands", `"running"`)
	check.Nil(service.getJSON("/snapshots", &f.Snapshots))

	// The sandbox's state changes when its machine restarts.
	var old map[string]any
	check.Nil(service.getJSON("/sandboxes/old", &old))
	f.Sandbox = map[string]any{"name": old["name"], "pool": old["pool"], "node": old["node"], "expires": old["expires"]}
}
