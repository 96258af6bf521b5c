// Package state has the tables that say what is wanted of a cluster, and reads Kubernetes manifests into them. It needs no node.
//
// A cluster.Node embeds its [Tables], and package cluster has an alias for each type here.
package state
