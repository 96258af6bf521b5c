# raftstore/etcdapi against etcd, its clients and its tests.
define oracle 'a million requests as etcd; etcdctl 3.7; kube-apiserver' with_etcd_tools long_etcd_suite
define upstream "etcd's and Kubernetes' own tests" with_etcd_tools upstream_tests
define npm "the tests of etcd's client for Node.js" npm_tests

with_etcd_tools() { # COMMAND...
	bench/peers/build etcd-tools
	CLUSTERPARTS_ETCD_TOOLS=$root/bench/.peers/etcd-tools "$@"
}

long_etcd_suite() {
	expect_tests TestKubeAPIServer
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-1.7} test_package "$etcd_suite" -timeout=55m
}

upstream_tests() {
	local project
	for project in kubernetes etcd; do verbose_tests . "$etcd_suite/testdata/upstream/run" $project; done
}

npm_tests() {
	need_programs node npm
	"$etcd_suite/testdata/upstream/run-npm" | tee "$scratch/mocha"
	grep -qE ' [1-9][0-9]* passing' "$scratch/mocha" || fail "no test has passed"
}
