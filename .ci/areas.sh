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
