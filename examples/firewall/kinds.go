package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// clusterPolicyGroup has policies only, so any kind in it that is not read is another policy, or misspelt.
const clusterPolicyGroup = "policy.networking.k8s.io"

// pluginGroups are the API groups of network plugins that have policies of their own.
var pluginGroups = []string{"projectcalico.org", "crd.projectcalico.org", "cilium.io", "crd.antrea.io", "k8s.ovn.org"}

// checkKind returns an error for an object that may decide flows in a cluster, but would have no effect here.
// Package manifests refuses misspelt kinds of Kubernetes' built-in groups.
func checkKind(m manifests.Object) error {
	group, kind := m.APIVersion[:max(0, strings.IndexByte(m.APIVersion, '/'))], strings.ToLower(m.Kind)
	if (m.Kind == "NetworkPolicy" || m.Kind == "ClusterNetworkPolicy") &&
		(group == "" || strings.HasSuffix(group, "networking.k8s.io")) {
		return nil // the decoder checks the apiVersion
	}

	if group == clusterPolicyGroup || strings.HasSuffix(kind, "networkpolicy") ||
		slices.Contains(pluginGroups, group) &&
			(strings.Contains(kind, "polic") || strings.Contains(kind, "firewall")) {
		return fmt.Errorf("%s: %s of %s is not enforced, only Kubernetes' NetworkPolicy and ClusterNetworkPolicy are",
			m.Source, m.Kind, m.APIVersion)
	}

	return nil
}
