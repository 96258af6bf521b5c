# The areas into which the suites divide the tree. Each path is in exactly one. Sourced after lib.sh.
part_areas='raftstore raftstore/internal/scenarios membership service scheduler netpolicy dns rest'
cluster_areas='cluster cluster/apiserver cluster/container'

# in_area AREA: those of the paths on stdin that are in it. It fails if there is none.
in_area() {
	case $1 in
	cluster) grep -E '^cluster(/|$)' | grep -vE '^cluster/(apiserver|container)(/|$)' ;;
	raftstore) grep -E '^raftstore(/|$)' | grep -vE '^raftstore/internal/scenarios(/|$)' ;;
	rest) grep -vE "^(cluster|${part_areas// /|})(/|\$)" ;;
	*) grep -E "^$1(/|\$)" ;;
	esac || fail "the area $1 is empty"
}

packages_of() { gate affected | ordinary_packages | in_area "$1"; } # AREA

many_seeds() { # AREA
	local dirs
	dirs=$(packages_of "$1")
	export CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-10} GOMEMLIMIT=11GiB
	GOFLAGS+=' -timeout=55m'
	in_parallel test_package $dirs
}

# fresh_seeds BASE SECONDS: the tests that take seeds, in the packages that the changes since BASE can affect. They run
# in rounds at the gate's scale, each round with other seeds, for as long as another round fits. The first always runs.
fresh_seeds() {
	local deadline=$((SECONDS + $2)) seeded affected dir pattern dirs=() began
	local -A seeded_tests
	affected=$(gate affected "$1" | in_workspace | ordinary_packages)
	for dir in $affected; do
		pattern=$(gate seeded "$dir")
		[ -n "$pattern" ] || continue
		dirs+=("$dir")
		seeded_tests[$dir]=$pattern
	done
	[ ${#dirs[@]} -gt 0 ] || not_run "no test that takes seeds is affected by the changes since $1"

	seeded=$(mktemp -d -p "$scratch")
	in_parallel link_seeded "${dirs[@]}"

	while :; do
		began=$SECONDS
		echo "CLUSTERPARTS_SEED=$CLUSTERPARTS_SEED RAPID_SEED=$RAPID_SEED"
		in_parallel run_seeded "${dirs[@]}"
		[ $((SECONDS + SECONDS - began)) -lt $deadline ] || break

		CLUSTERPARTS_SEED=$((CLUSTERPARTS_SEED + 100000))
		RAPID_SEED=$CLUSTERPARTS_SEED
	done
	rm -rf "$seeded"
}

link_seeded() { go test -C "$1" -c -ldflags=-w -o "$seeded/$1/seeded.test" .; } # DIR

# Background jobs and test2json ignore two signals, and the processes that a test starts would inherit that.
run_seeded() { # DIR
	go tool test2json -p "$1" env -C "$1" --default-signal=INT,QUIT "$seeded/$1/seeded.test" \
		-test.v=test2json -test.paniconexit0 -test.timeout=15m "-test.run=${seeded_tests[$1]}" 2>&1 | gate report "$results"
}
