// Package conformance has only tests. They compare etcdapi with etcd itself, and run etcd's clients against it:
// clientv3, etcdctl and kube-apiserver. It is a module of its own, so that etcd's server stays out of the go.mod of
// etcdapi.
//
// The folder testdata/upstream runs the test suites of etcd and Kubernetes.
package conformance
