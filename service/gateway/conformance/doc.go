// Package conformance runs the official Gateway API conformance suite against packages gateway and kube, in one process
// and without Kubernetes. It has only tests, and is a module of its own so that users of the library do not download
// the suite's dependencies. README.md says what stands in for the cluster.
package conformance
