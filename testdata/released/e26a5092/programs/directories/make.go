package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"

	"example.com/released/internal/check"
)

const widgetsPath = "/apis/example.com/v1/namespaces/shop/widgets"

// makeArchive runs a cluster, stops its nodes while the containers run, turns the machines off, and packs their disks.
func makeArchive(s *site) {
	server := s.boot("s1", serverAddr, "s1")
	server.startNode("orchestrator up")
	server.waitReady()

	f := issueCredentials(server)
	api := clientOf(f.Kubeconfig)

	worker := s.boot("w1", workerAddr, "w1")
	worker.startNode("ORCHESTRATOR_TOKEN=" + f.JoinToken + " orchestrator join " + serverAddr)
	worker.waitReady()

	pushImages(server)
	createObjects(api, f.Kubeconfig)
	recordFacts(&f, server, api)

	server.run("orchestrator backup backup")

	// The worker saves its share as it stops.
	worker.stopNode()
	server.stopNode()
	worker.powerOff()
	server.powerOff()

	// The server has set 128 MiB of zeros aside.
	shell("fallocate --dig-holes s1/orchestrator/reserve")

	check.Nil(os.WriteFile("facts.json", check.Must(json.MarshalIndent(f, "", " ")), 0o600))
	shell("tar --xattrs --xattrs-include='*' --numeric-owner --sparse -czf '" + archive + "' facts.json backup s1 w1")
}

func issueCredentials(server *machine) facts {
	const century, decade = " -ttl 876000h", " -ttl 87600h"

	var f facts

	f.RevokedJoinToken = server.run("orchestrator token worker" + decade)
	server.run(`orchestrator token revoke "$(orchestrator token list | awk '$2 == "token" { print $1 }')"`)
	f.JoinToken = server.run("orchestrator token worker" + decade)

	f.Kubeconfig = server.run("orchestrator kubeconfig" + century)
	f.Login = server.run("orchestrator token login -user ann -group readers" + century)
	f.RevokedLogin = server.run("orchestrator token login -user bob -group readers" + century)
	server.run("orchestrator user revoke bob")

	return f
}

// pushImages pushes app:1, which the pods use, and spare:1, which no pod uses and no worker has.
func pushImages(server *machine) {
	const compile = `gcc -Os -s -static -nostdlib -fno-stack-protector "$RELEASED/programs/directories/image/app.c" `

	shell(compile + "-o spare -Wl,--build-id=0x01")
	shell(compile + "-o app -Wl,--build-id=0x02")

	server.run("orchestrator image push spare spare:1")
	server.run("orchestrator image push app app:1")
}

func createObjects(api client, kubeconfig string) {
	check.Nil(os.WriteFile("kubeconfig", []byte(kubeconfig), 0o600))

	shell(`export KUBECONFIG=kubeconfig HOME=$PWD
		kubectl apply -f "$RELEASED/programs/directories/objects.yaml"
		kubectl -n shop rollout status --timeout=3m deployment/web
		kubectl -n shop set env deployment/web VERSION=2
		kubectl -n shop rollout status --timeout=3m deployment/web`)

	const widget = `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "one"}, "spec": {"size": 3}}`
	api.awaitStatus("the widget is created", http.MethodPost, widgetsPath, widget, http.StatusCreated)
}

func recordFacts(f *facts, server *machine, api client) {
	const pods = 8 // two each of web, db and agent; single; the pod of the job

	check.Eventually("all pods run, and the job has finished", func() (err error) {
		f.Pods, err = readPods(api)
		if err == nil && len(f.Pods) != pods {
			return fmt.Errorf("the pods are %v", f.Pods)
		}

		for name, p := range f.Pods {
			if p.App == "migrate" && !p.Finished {
				return fmt.Errorf("%s still runs", name)
			}
		}

		return err
	})

	for _, name := range podsWithData {
		starts := api.awaitText(name+" has written its data", fileOfPod(name, "/data/starts"), started)
		check.That(name+" has started once", starts == started, starts)
	}

	f.Objects = check.Must(readObjects(api))
	f.CredentialIDs = strings.Fields(server.run(`orchestrator token list | awk '$2 == "key" { print $1 }'`))
}
