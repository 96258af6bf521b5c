package workload

import (
	"strings"
	"testing"
)

func TestEachDNSPolicyIsRead(t *testing.T) {
	for _, c := range []struct {
		spec                   string
		only, machine, cluster bool
	}{
		{spec: "dnsPolicy: ClusterFirst"},
		{spec: "dnsPolicy: ClusterFirst, hostNetwork: true"},
		{spec: "dnsPolicy: ClusterFirstWithHostNet"},
		{spec: "dnsPolicy: ClusterFirstWithHostNet, hostNetwork: true", cluster: true},
		{spec: "dnsPolicy: Default", machine: true},
		{spec: "dnsPolicy: None, dnsConfig: {nameservers: [10.0.0.1]}", only: true},
	} {
		text := manifestText("Deployment", "replicas: 1", c.spec, "image: web")
		r := convertText(t, text).Pod.Resolver
		if r.Only != c.only || r.Machine != c.machine || r.Cluster != c.cluster {
			t.Errorf("%s gives %+v", c.spec, r)
		}
		if unread := listUnread(t, withContainers, text); unread != "" {
			t.Errorf("%s leaves %s unread", c.spec, unread)
		}

		// Pods without a network namespace may have no resolver but the machine's.
		runtime := withContainers
		runtime.Namespaces = false
		if unread := listUnread(t, runtime, text); strings.Contains(unread, "dnsPolicy") != (c.only || c.cluster) {
			t.Errorf("without namespaces, %s leaves %q unread", c.spec, unread)
		}
	}
}
