// Package cluster opens a node with all parts of clusterparts wired together.
package cluster
