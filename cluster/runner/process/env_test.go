//go:build unix

package process

import (
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestManifestsOwnVariableLeavesTheFieldOfItsName(t *testing.T) {
	pod, _, err := workload.PodFromManifest([]byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "c",
		"env": [{"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
			{"name": "MACHINE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}, {"name": "POD_NAME", "value": "on-$(MACHINE)"}]}]}}`))
	if err != nil {
		t.Fatal(err)
	}

	pod.Status.Node = "n1"
	env, err := new(Runner).buildEnvironment(runner.Running{Pod: pod})
	entries := slices.DeleteFunc(env.Entries(), func(e string) bool { return strings.HasPrefix(e, "PATH=") })

	got, want := strings.Join(entries, " "), "HOME= MACHINE=n1 NODE_NAME=a POD_NAME=on-n1 POD_NAMESPACE=default"
	if err != nil || got != want {
		t.Errorf("%s, %v; want %s", got, err, want)
	}
}
