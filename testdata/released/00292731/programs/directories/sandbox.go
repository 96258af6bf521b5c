package main

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"

	"example.com/released/internal/check"
)

const (
	note = "from the snapshot" // the content of /work/note

	box = "/sandboxes/new"
)

func (s *site) sandboxService(key string) client {
	return client{base: "https://" + serverAddr + ":8443/v1", token: key, tls: &tls.Config{RootCAs: s.roots}}
}

func awaitJSON(c client, path string, released any) {
	check.Eventually(path+" reads back", func() error {
		var now any

		err := c.getJSON(path, &now)
		if err != nil {
			return err
		}

		return compareJSON("", released, now)
	})
}

func checkSandboxRows(service client, f facts) {
	awaitJSON(service, "/sandboxes/old", f.Sandbox)
	awaitJSON(service, "/snapshots", f.Snapshots)

	service.token = f.RevokedKey
	service.expect("GET /sandboxes", "", http.StatusUnauthorized, `"error":`)
}

// listRecords returns the files that the release has kept for the commands of the sandbox "old".
func listRecords() []string {
	return check.Must(filepath.Glob("*/sandbox/containers/pods/*/*/command-*"))
}

// Commands end with their container, so a node must only remove their records.
func checkRecordsGo(service client) {
	service.awaitStatus("the old sandbox is deleted", http.MethodDelete, "/sandboxes/old", "", http.StatusNotFound)

	check.Eventually("the records of its commands are removed", func() error {
		if files := listRecords(); len(files) > 0 {
			return fmt.Errorf("these are left: %q", files)
		}

		return nil
	})
}

// checkSandboxRoutes calls each route of the service, in a sandbox from the release's snapshot.
func checkSandboxRoutes(service client) {
	service.expect("GET /pools", "", http.StatusOK, `"name":"small"`, `"image":`, `"limits":`, `"ready":`)
	service.expect("PUT /sandboxes/pooled", `{"pool": "small"}`, http.StatusOK, `"state":"running"`)

	service.expect("PUT "+box, `{"snapshot": "saved", "ttl": 3000, "allow": ["192.0.2.0/24"]}`, http.StatusOK)
	service.expect("PUT "+box, `{"pool": "small"}`, http.StatusConflict)
	service.expect("GET "+box, "", http.StatusOK, `"pool":"small"`, `"state":"running"`, `"node":`)
	service.expect("GET /sandboxes", "", http.StatusOK, `"name":"new"`, `"name":"pooled"`)
	service.expect("PUT "+box+"/expiry", `{"ttl": 3600}`, http.StatusOK, `"expires":`)
	service.expect("PUT "+box+"/expiry", `{"ttl": 0}`, http.StatusBadRequest)

	checkFiles(service)
	checkCommands(service)
	checkPorts(service)

	// The key may have two snapshots.
	service.expect("PUT /snapshots/second", `{"sandbox": "new"}`, http.StatusOK, `"image":`)
	service.expect("PUT /snapshots/third", `{"sandbox": "new"}`, http.StatusTooManyRequests)
	service.expect("DELETE /snapshots/saved", "", http.StatusOK)

	checkPause(service)
	service.expect("DELETE "+box, "", http.StatusOK)
	service.expect("GET "+box, "", http.StatusNotFound)
}

func checkFiles(service client) {
	service.expect("GET "+box+"/files/work/note", "", http.StatusOK, note)
	service.expect("PUT "+box+"/files/work/added", "a new file", http.StatusOK)

	packed := service.expect("GET "+box+"/directories/work", "", http.StatusOK, note)
	service.expect("PUT "+box+"/directories/copy", packed, http.StatusOK)
	service.expect("GET "+box+"/files/copy/added", "", http.StatusOK, "a new file")
}

func checkCommands(service client) {
	const options = `"env": {"A": "b"}, "workDir": "/work", "user": "1000"`
	const command = box + "/commands/waits"

	service.expect("POST "+box+"/run", `{"args": ["sleep", "exit"], "stdin": "text", `+options+`}`, http.StatusOK,
		`"code":0`, `"stdout":"started\n"`, `"stderr":""`)

	service.expect("PUT "+command, `{"args": ["sleep", "wait"], `+options+`}`, http.StatusOK)
	service.awaitText("a running command has output", command+"/output?nowait", started)
	service.expect("POST "+command+"/kill?signal=15", "", http.StatusOK)

	rest := service.expect("GET "+command+"/output?offset=2", "", http.StatusOK)
	check.That("the output begins at the offset", rest == started[2:], rest)

	service.expect("GET "+box+"/commands", "", http.StatusOK, `"id":"waits"`, `"ended":`, `"code":143`, `"written":8`)
	service.expect("DELETE "+command, "", http.StatusOK)
}

func checkPorts(service client) {
	var port struct{ Host string }

	answer := service.expect("PUT "+box+"/ports/8080", "", http.StatusOK, ".sandbox.test")
	check.Nil(json.Unmarshal([]byte(answer), &port))

	gateway := plainClient(serverAddr)
	gateway.host = port.Host
	gateway.awaitText("the gateway leads to the sandbox", "/work/note", note)

	service.expect("DELETE "+box+"/ports/8080", "", http.StatusOK)
	gateway.awaitStatus("the host name is gone", http.MethodGet, "/work/note", "", http.StatusNotFound)
}

// checkPause resumes before it judges the pause, since cgroups of version 1 let nobody kill a frozen process.
func checkPause(service client) {
	status, answer, pauseErr := service.send(http.MethodPost, box+"/pause", "")
	shown, getErr := service.get(box)
	service.expect("POST "+box+"/resume", "", http.StatusOK)

	check.That("the pause is accepted", status == http.StatusOK, status, answer, pauseErr)
	check.That("the sandbox was paused", strings.Contains(shown, `"state":"paused"`), shown, getErr)
}
