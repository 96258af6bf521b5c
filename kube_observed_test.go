package clusterparts_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	cp "github.com/clusterparts/clusterparts"
)

// takeUnreadPaths returns the paths in an Unread list, and clears it.
func takeUnreadPaths(unread *[]string) string {
	var paths []string
	for _, u := range *unread {
		path, _, _ := strings.Cut(u, ": ")
		paths = append(paths, path)
	}
	*unread = nil
	return strings.Join(paths, " ")
}

func TestRunningPodIsDecodedDespiteFaults(t *testing.T) {
	var got cp.Pod
	err := json.Unmarshal([]byte(`{"metadata":{"name":"a","labels":{"app":"web","b":"x y"}},"spec":{"nodeName":"n","later":1,"hostname":"A",
		"containers":[{"ports":[{"name":"q","containerPort":1,"protocol":"QUIC"},{"name":"http","containerPort":80}]}]},
		"status":{"conditions":[{"type":"Ready","status":"True"}],"podIPs":[{"ip":"x"},{"ip":"10.0.0.1"},{"ip":"fd00::1"},{"ip":"10.0.0.2"}]}}`), &got)
	if err != nil {
		t.Fatal(err)
	}

	paths := takeUnreadPaths(&got.Unread)
	if paths !=
		"metadata.labels spec.containers[0].ports[0].protocol spec.hostname spec.later status.podIPs status.podIPs[0].ip" {
		t.Errorf("unread: %s", paths)
	}

	want := cp.Pod{Namespace: "default", Name: "a", Labels: cp.Labels{"app": "web"}, Node: "n", Ready: true,
		Addrs: ips("10.0.0.1", "fd00::1"), Ports: []cp.PodPort{{"http", cp.TCP, 80}}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestNodeIsDecodedDespiteFaults(t *testing.T) {
	var got cp.Node
	err := json.Unmarshal([]byte(`{"metadata":{"name":"n","labels":{"a":"b","c":1}},
		"status":{"later":{},"addresses":[{"type":"InternalIP","address":"fe80::1%eth0"},{"type":"InternalIP","address":"10.0.0.1"}]}}`), &got)

	paths := takeUnreadPaths(&got.Unread)
	if err != nil || paths != "metadata.labels.c status.addresses[0].address status.later" {
		t.Errorf("unread: %s, %v", paths, err)
	}

	if want := (cp.Node{
		Name:   "n",
		Labels: cp.Labels{"a": "b"},
		Addrs:  ips("10.0.0.1"),
	}); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}
