// Package state has the tables that say what is wanted of a cluster, and reads Kubernetes manifests into them. It needs
// no node.
//
// A cluster.Node embeds its [Tables]. [NewTables] gives the same on a store or a client. [Tables.Apply] writes
// manifests, and a [Kind] reads their objects back as they were written.
package state
