# The six parts and the shared packages, with many fresh seeds.
for area in $part_areas; do define "$area" 'all tests, by default at scale 10' many_seeds "$area"; done
define quorum 'a server may fail whenever the quorum says so, 1,000 seeds' quorum_seeds
define founding 'one cluster is founded, also after lost disks, 2,000 seeds' founding_seeds
define operations 'no rollout costs the quorum, 2,000 seeds' operation_seeds
define preemption 'pods are preempted only for pods that start, and none waits beside free capacity, 1,000 seeds' preemption_seeds
define sequences 'each sequence of up to three stops, kills, starts and outages keeps the promises' all_sequences
define threads 'short-lived clusters on real threads, with pauses in one region of the store after the other' real_threads
define shards-processes 'examples/shards counts right through a rolling update and a stop of all' shards_trial
define arena 'freed memory cannot be read' guarded_memory
define ordinary-user 'kernel tests without root' ordinary_user internal/netns internal/testing/nstest service/announce service/proxy netpolicy
define gateway-user "the Gateway API's suite without root" gateway_suite_as_ordinary_user

quorum_seeds() {
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-10} test_package raftstore/internal/scenarios -timeout=55m -run TestFailureToleranceHolds
}

founding_seeds() {
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-20} test_package raftstore/internal/scenarios -timeout=55m -run TestOneClusterIsFounded
}

operation_seeds() {
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-40} test_package cluster/glue -timeout=55m -run TestOperationsKeepTheQuorum
}

preemption_seeds() {
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-10} test_package cluster/glue -timeout=55m -run TestPreemptionServesPodsThatStart
}

all_sequences() { test_package cluster/glue -timeout=55m -run TestSequencesKeepThePromises -sequence all; }

real_threads() {
	local pauses
	pauses=$(mktemp -d -p "$scratch")
	go run ./raftstore/internal/threads/testdata/overlay "$pauses" raftstore raftstore/wal \
		raftstore/internal/{bootstrap,contention,datadir,fsm,lease,lock,logstore,proposals,rpc,snapshots,transport,wallclock,watch}
	CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-20} go_test -overlay "$pauses/overlay.json" -count=1 -cpu 4 -parallel 12 -timeout=55m \
		./raftstore/internal/threads
}

shards_trial() {
	expect_tests TestTrialWithProcesses
	test_package examples/shards -v -timeout=30m -run TestTrialWithProcesses -trial
}

guarded_memory() { CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-1} GOGC=10 go_test -tags arenaguard -timeout=55m ./raftstore/...; }

# The ordinary user may be unable to read the module cache, and gets a copy of the CRDs.
gateway_suite_as_ordinary_user() (
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	go test -C "$gateway_suite" -c -ldflags=-w -o "$dir/as-user.test" .
	cp "$(go list -C "$gateway_suite" -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)"/config/crd/experimental/*.yaml "$dir"
	chmod -R a+rX "$dir"
	go tool test2json -p "$gateway_suite" "${as_nobody[@]}" env -C "$dir" ./as-user.test -test.v=test2json -crds . |
		gate report "$results"
)
