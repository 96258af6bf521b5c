package orchestrator_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// talkerPod ends its first run once the shipper has found its log. Its second run fills a file, when told to.
const talkerPod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "talker"}, "spec": {
	"nodeName": "w1", "terminationGracePeriodSeconds": 1,
	"volumes": [{"name": "cues", "hostPath": {"path": "/run/cues"}}],
	"containers": [{"name": "app", "image": "registry.cluster.local/busybox:1", "command": ["sh", "/cues/talk"],
		"volumeMounts": [{"name": "cues", "mountPath": "/cues"}]}]}}`

const talkScript = `await() { until [ -e /cues/$1 ]; do sleep 0.1; done; }
[ -e /cues/restart ] || { echo first run >&2; await restart; exit 1; }
echo second run; await rotate; seq 2000; await rotated; echo last; sleep 3600`

// shipperPod stands in for Fluent Bit: it mounts only /var/log, and follows each link that it finds there.
const shipperPod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "shipper"}, "spec": {
	"nodeName": "w1", "terminationGracePeriodSeconds": 1,
	"volumes": [{"name": "logs", "hostPath": {"path": "/var/log"}}],
	"containers": [{"name": "shipper", "image": "registry.cluster.local/busybox:1", "command": ["sh", "-c",
		"cd /var/log/containers; while sleep 0.1; do for f in talker_*.log; do [ -e $f ] && mkdir /$f 2>&- && { tail -vF -n +1 $f & }; done; done"],
		"volumeMounts": [{"name": "logs", "mountPath": "/var/log", "readOnly": true}]}]}}`

func TestShipperFollowsRestartsAndRotations(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	machines := bootProgram(t, "orchestrator", "logs: {fileSize: 64Ki}", "s1", "w1")
	server, worker := machines[0], machines[1]
	server.start("orchestrator up")
	worker.join(server, "worker")
	server.pushBusybox()

	token := server.succeeds("orchestrator token login", "")
	const pods = "/api/v1/namespaces/default/pods/"
	awaitShipped := func(record string) string {
		return server.await(fmt.Sprintf("%s >shipped && grep -q 'Z %s$' shipped && cat shipped",
			curlAPI(token, pods+"shipper/log"), record), "")
	}

	worker.succeeds("mkdir /run/cues; cat >/run/cues/talk <<'END'\n"+talkScript+"\nEND", "")
	server.postJSON(token, "pods", shipperPod)
	server.postJSON(token, "pods", talkerPod)

	awaitShipped("stderr F first run")
	worker.succeeds("touch /run/cues/restart", "")
	awaitShipped("stdout F second run")
	worker.succeeds("touch /run/cues/rotate", "")
	awaitShipped("stdout F 2000")
	worker.succeeds("ls /var/log/pods/default_talker_*/app/1.log.* && touch /run/cues/rotated", "")
	shipped := awaitShipped("stdout F last")

	// A shipper takes these from the names of the files, to ask the API for the pod's labels.
	var talker struct {
		Metadata struct{ UID string }
		Status   struct {
			ContainerStatuses []struct {
				ContainerID string
				LastState   struct{ Terminated struct{ ContainerID string } }
			}
		}
	}
	row := server.await(curlAPI(token, pods+"talker")+` | grep '"restartCount":1' | grep '"running"'`, "")
	server.check(json.Unmarshal([]byte(row), &talker))
	worker.succeeds(fmt.Sprintf("test -f /var/log/pods/default_talker_%s/app/0.log", talker.Metadata.UID), "")

	status := talker.Status.ContainerStatuses[0]
	for _, id := range []string{status.ContainerID, status.LastState.Terminated.ContainerID} {
		digits := regexp.MustCompile(`://([0-9a-f]{64})$`).FindStringSubmatch(id)
		if digits == nil || !strings.Contains(shipped, "talker_default_app-"+digits[1]+".log") {
			t.Errorf("the shipper has found no log of container %s", id)
		}
	}

	server.succeeds(curlAPI(token, pods+"talker/log?stream=Stderr")+" | paste -s", "first run")
	server.succeeds("echo [$("+curlAPI(token, pods+`talker/log?stream=Stdout\&previous=true`)+")]", "[]")

	server.succeeds(curlAPI(token, pods+"talker")+" -X DELETE", "")
	worker.await("! ls /var/log/pods /var/log/containers | grep talker", "")

	worker.succeeds("ls /var/log/containers", "shipper")
	worker.succeeds("orchestrator leave -force", "has left")
	worker.succeeds("echo [$(find /var/log/pods /var/log/containers -mindepth 1 -not -name '.*')]", "[]")
}

func TestDirectoryOfLogsIsChecked(t *testing.T) {
	expectRun(t, useSettings(t, "logs: {dir: log}"), "status", 1, `logs.dir: is "log"; must be an absolute path`)
	expectRun(t, useSettings(t, `logs: {dir: "off"}`), "unit", 0, "[Unit]")
}
