# Kubernetes' tests and tools, and its code as the oracle.
define conformance "Kubernetes' conformance tests" .ci/conformance -suite conformance -limit 5m
define ordinary "Kubernetes' ordinary tests, without the listed exceptions" .ci/conformance -suite ordinary -passing -limit 5m
define policies "the same for its tests of network policies" .ci/conformance -suite netpol -passing -limit 5m
define kubelet '300 generated lives of a pod, on a real kubelet and on the orchestrator' kubelet_lives
define tools "kubectl, Helm and k9s; the same objects as on Kubernetes' control plane" kubernetes_tools
define validation "changed copies of objects get kube-apiserver's verdicts" kubernetes_validation
define openapi "OpenAPI as Kubernetes publishes it" published_openapi
define operator 'the tests of a controller-runtime operator on apitest' go_test -C cluster/apiserver/apitest/testdata/operator ./...
define operator-pod 'that operator in a pod' cluster/apiserver/apitest/testdata/operator/test/e2e/run
define scheduler 'as kube-scheduler' as_kube judge 10000 examples/place
define service 'as the endpoint slice controller and kube-proxy' as_kube worlds 10000 service
define netpolicy 'as Cyclonus, and as Kubernetes validates' as_kube policies 10000 netpolicy
define workload "as Kubernetes' workload controllers" as_kube workloads 500 cluster/workload
define owners "as Kubernetes' garbage collector, quotas and adoption" as_kube owners 300 cluster/apiserver/internal/scenarios

kubelet_lives() {
	install_kubernetes
	# test_package would drop the log of a test that passes, which has the differences of the first tries.
	verbose_tests TestLivesAsOnKubelet go -C bench test . -v -timeout=55m -run TestLivesAsOnKubelet -lives="${CASES:-300}"
}

# CLUSTERPARTS_CHARTS may name a directory of Helm charts, by its absolute path.
kubernetes_tools() {
	need_programs micromamba
	micromamba create -q -y -p "$scratch/tools" --override-channels -c conda-forge kubernetes-{server,client}=1.34.3 etcd=3.4.16 \
		kubernetes-helm=4.2.0 k9s=0.50.18 >/dev/null
	command -v tmux >/dev/null || install_packages tmux

	expect_tests 'TestAsKubernetes|TestScripts|TestSetFromGo|TestPoolWithKubectl'
	[ -z "${CLUSTERPARTS_CHARTS:-}" ] || expect_tests TestCharts
	test_package cluster/apiserver/internal/tooltest -timeout=50m -skip TestValidation -tools="$scratch/tools/bin" \
		-charts="${CLUSTERPARTS_CHARTS:-}"
}

# CLUSTERPARTS_MANIFESTS may name more directories of manifests, by their absolute paths, as in PATH.
kubernetes_validation() {
	need_programs micromamba
	micromamba create -q -y -p "$scratch/oracle" --override-channels -c conda-forge kubernetes-{server,client}=1.34.3 etcd=3.4.16 >/dev/null
	test_package cluster/apiserver/internal/tooltest -v -timeout=50m -run TestValidation -tools="$scratch/oracle/bin" \
		-manifests="${CLUSTERPARTS_MANIFESTS:-}"
}

published_openapi() {
	local source
	GOWORK=off go mod download -C bench/peers/kube k8s.io/kubernetes
	source=$(GOWORK=off go list -C bench/peers/kube -m -f '{{.Dir}}' k8s.io/kubernetes)
	expect_tests TestAsPublished
	test_package cluster/apiserver/internal/openapi -published="$source/api/openapi-spec/v3"
}

# as_kube WORK CASES DIR: what Kubernetes' own code makes of so many fresh random clusters, against what the package does.
as_kube() {
	bench/peers/build kube
	bench/.peers/kube "$1" "${CASES:-$2}" "$CLUSTERPARTS_SEED" >"$scratch/cases"
	[ -s "$scratch/cases" ] || fail "the oracle has written no case"
	CLUSTERPARTS_KUBE=$scratch/cases test_package "$3" -run TestAsKube -timeout=50m
}
