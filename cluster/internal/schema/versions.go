package schema

import (
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore"
)

// TooOldError returns the error for a running node of v0.4.0 or earlier, which would ignore security settings.
func TooOldError(node string) error {
	return fmt.Errorf("cluster: %s runs a release that is too old to run beside this one; "+
		"stop all nodes of that release, and start them with the new program: %w", node, raftstore.ErrVersion)
}

// Each of these has an empty key on the lease of each node that has the feature. Without the key, the last release
// withholds the feature from the whole cluster.
//
// compat: v0.7.0
const (
	Admitting      = prefix + "admitting/"      // servers: the admission, adoption and release of sets' pods
	RestrictingDNS = prefix + "restrictingdns/" // all nodes: netpolicy.ClusterPolicy.RestrictDNS
)

// LabelNoKeepFiles is what a worker of the last release sets while its container supervisor is outdated.
//
// compat: v0.7.0
const LabelNoKeepFiles = "clusterparts.github.io/no-keep-files"
