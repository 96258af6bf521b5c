// Package state has the tables that hold the desired state of a cluster, and reads Kubernetes manifests into those
// tables. The package does not need a node.
//
// A cluster.Node embeds its [Tables]. [NewTables] returns the same tables for a store or a client. [Tables.Apply]
// writes manifests, and a [Kind] reads their objects back as they were written.
package state
