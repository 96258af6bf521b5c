// Package keeper is the process that is the parent of a node's containers, and its client. The keeper calls the OCI
// runtime, holds the containers' pipes and their pods' namespaces, copies their output and records their ends. It knows
// nothing of pods' descriptions: a run is a directory with a config.json and a [Plan], which the node's program has
// written.
package keeper
