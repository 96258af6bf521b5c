package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"

	"example.com/released/internal/check"
)

const (
	// started is the line that the image's program adds to its log and to /data/starts at each start.
	started = "started\n"

	scheduledBackup = "s1/sandbox/backups/s1-*"
)

func checkArchive(s *site) {
	shell("tar --xattrs --xattrs-include='*' --numeric-owner -xpzf '" + archive + "'")

	var f facts
	check.Nil(json.Unmarshal(check.Must(os.ReadFile("facts.json")), &f))
	api := clientOf(f.Kubeconfig)
	service := s.sandboxService(f.Key)

	check.That("the archive has the records of commands", len(listRecords()) > 0)
	checkRestore(s, f)

	server := s.boot("s1", serverAddr, "s1")
	worker := s.boot("w1", workerAddr, "w1")
	server.startNode("sandbox up")
	worker.startNode("sandbox up")

	// This comes first, since a sandbox is deleted a minute after its end.
	checkSandboxRows(service, f)
	service.awaitText("the sandbox has ended with its machine", "/sandboxes/old", `"state":"ended"`)
	server.waitReady()
	worker.waitReady()

	awaitStarts(api, "db-0", 3)
	awaitStarts(api, f.TakenPod, 2)
	api.awaitText("db-0 has its Secret", fileOfPod("db-0", "/secret/password"), "from the Secret")
	checkPods(api, f)
	checkObjects("the objects read back", api, f)
	awaitAdmission(api, "later")

	checkSandboxRoutes(service)
	checkNames(api)
	checkClaim(server, api)
	checkPool(api, f)
	checkRecordsGo(service)
}

// checkRestore restores the scheduled backup on a new machine, at an address that no other node knows.
func checkRestore(s *site, f facts) {
	server := s.boot("s2", restoredAddr, "s2")
	server.run("sandbox restore -force -key s1/sandbox/secrets.key " + scheduledBackup)
	server.startNode("sandbox up")
	server.waitReady()

	api := clientOf(f.Kubeconfig)
	api.base = "https://" + restoredAddr + ":6443"
	checkObjects("the objects of the backup read back", api, f)

	keys := server.run("sandbox key list")
	check.That("the backup has the key of the sandbox service", strings.Contains(keys, "ann"), keys)

	server.powerOff()
}

func awaitStarts(api client, pod string, count int) {
	check.Eventually(fmt.Sprintf("the data of %s shows %d starts", pod, count), func() error {
		starts, err := api.get(fileOfPod(pod, "/data/starts"))
		if err == nil && starts != strings.Repeat(started, count) {
			return fmt.Errorf("it has %q", starts)
		}

		return err
	})
}

func checkPods(api client, f facts) {
	check.Eventually("the same pods are ready, with the same specs, and one is taken", func() error {
		pods, err := readPods(api)
		if err != nil {
			return err
		}

		if len(pods) != len(f.Pods) {
			return fmt.Errorf("the pods were %v, and are %v", f.Pods, pods)
		}

		return compareJSON("", asJSON(f.Pods), asJSON(pods))
	})

	for name := range f.Pods {
		api.awaitText(name+" runs as it was admitted", fileOfPod(name, "/proc/self/environ"), "ADMITTED=earlier")
	}
}

func asJSON(value any) (decoded any) {
	check.Nil(json.Unmarshal(check.Must(json.Marshal(value)), &decoded))

	return decoded
}

func checkObjects(claim string, api client, f facts) {
	check.Eventually(claim, func() error {
		objects, err := readObjects(api)
		if err != nil {
			return err
		}

		return compareJSON("", f.Objects, objects)
	})
}

// awaitAdmission waits until both policies of admission.yaml apply to new pods.
func awaitAdmission(api client, stamp string) {
	const path = shopPath + "/pods?dryRun=All"
	const pod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": %q},
		"spec": {"containers": [{"name": "app", "image": "registry.cluster.local/app:1"}]}}`

	check.Eventually("a policy changes new pods", func() error {
		status, answer, err := api.send(http.MethodPost, path, fmt.Sprintf(pod, "new"))
		if err == nil && (status != http.StatusCreated || !strings.Contains(answer, stamp)) {
			return fmt.Errorf("status %d: %s", status, answer)
		}

		return err
	})

	refused := fmt.Sprintf(pod, "refused")
	api.awaitStatus("a policy refuses a pod", http.MethodPost, path, refused, http.StatusUnprocessableEntity)
}

// The claim has three starts by now, and its backup has one. Each step adds a start.
func checkClaim(server *machine, api client) {
	server.run("sandbox volume move shop/data-db-0 s1")
	awaitStarts(api, "db-0", 4)

	server.run("sandbox volume restore -force shop/data-db-0 claim.tar.gz")
	awaitStarts(api, "db-0", 2)
}

func checkPool(api client, f facts) {
	eviction := fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, f.TakenPod)
	api.expect("POST "+shopPath+"/pods/"+f.TakenPod+"/eviction", eviction, http.StatusTooManyRequests)

	for name, p := range f.Pods {
		if p.App == "rooms" && name != f.TakenPod {
			api.expect("DELETE "+shopPath+"/pods/"+name, "", http.StatusOK)
		}
	}

	api.awaitText("the pool gets a newly admitted pod", shopPath+"/pods?labelSelector=app=rooms", `"later"`)
	awaitStarts(api, f.TakenPod, 2)
}
