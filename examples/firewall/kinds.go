package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// kindsByGroup lists all kinds of the API groups that firewall reads. Any other kind there may be a misspelt policy or pod.
var kindsByGroup = map[string][]string{
	"": {"Binding", "ComponentStatus", "ConfigMap", "Endpoints", "Event", "LimitRange", "Namespace", "Node", "PersistentVolume",
		"PersistentVolumeClaim", "Pod", "PodTemplate", "ReplicationController", "ResourceQuota", "Secret", "Service", "ServiceAccount"},
	"apps":                     {"ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"},
	"batch":                    {"CronJob", "Job"},
	"networking.k8s.io":        {"ClusterCIDR", "IPAddress", "Ingress", "IngressClass", "NetworkPolicy", "ServiceCIDR"},
	"policy.networking.k8s.io": {"ClusterNetworkPolicy"},
}

// pluginGroups are the API groups of network plugins that have policies of their own.
var pluginGroups = []string{"projectcalico.org", "crd.projectcalico.org", "cilium.io", "crd.antrea.io", "k8s.ovn.org"}

// checkKind returns an error for an object that may decide flows in a cluster, but would have no effect here.
func checkKind(m manifests.Object) error {
	group := m.APIVersion[:max(0, strings.IndexByte(m.APIVersion, '/'))]
	kinds, known := kindsByGroup[group]
	kind := strings.ToLower(m.Kind)
	switch {
	case slices.Contains(kinds, m.Kind):
	case known && (m.Kind == "NetworkPolicy" || m.Kind == "ClusterNetworkPolicy"): // the decoder names the right apiVersion
	case strings.HasSuffix(kind, "networkpolicy"),
		slices.Contains(pluginGroups, group) && (strings.Contains(kind, "polic") || strings.Contains(kind, "firewall")):
		return fmt.Errorf("%s: %s of %s is not enforced", m.Source, m.Kind, m.APIVersion)
	case known && m.APIVersion != "":
		return fmt.Errorf("%s: %s has no kind %q, only %s", m.Source, m.APIVersion, m.Kind, strings.Join(kinds, ", "))
	}
	return nil
}
