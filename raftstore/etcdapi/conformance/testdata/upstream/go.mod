module github.com/clusterparts/clusterparts/raftstore/etcdapi/conformance/testdata/upstream

go 1.26.0

require (
	github.com/clusterparts/clusterparts v0.0.0
	github.com/clusterparts/clusterparts/raftstore/etcdapi v0.0.0
	go.etcd.io/etcd/server/v3 v3.7.3
	go.etcd.io/etcd/tests/v3 v3.7.3
	k8s.io/apiserver v0.37.0
)

replace (
	github.com/clusterparts/clusterparts => ../../../../..
	github.com/clusterparts/clusterparts/raftstore/etcdapi => ../../..
)
