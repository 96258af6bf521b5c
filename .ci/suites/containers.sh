# Containers, images and volumes on real runtimes, also with cgroup v2 in QEMU.
container_cgroups='LimitsHold|OwnWeight|Cgroup'
container_accounts='^TestSummary|ForAResize|GetsItsDevice|ReserveIsTaken|OOMScoreOfTheir|PodOfADriver|SeesItsTarget'
container_rules='ConfigMapChanges|ReachesNothing|OutliveTheNodes|DeletionCancels|CleanRoot|ExecEnds|FSGroupChanges|FullDiskAndSlow|GuardsThat'
container_rules+='|RunningPodIsKept|128Layers|LogIsRotated|NoDescriptor|ReusedPID|ProcessThatStays|SubPathIs|RecordOfALater'
container_commands='CommandHasIts|StartedCommands|CommandsInAUser|CommandOutlives|^TestReapOrphans|KillEndsAll|KilledCommandSays'
container_kills='KilledAtEachStep|NoDescriptorIsLeft'

define root 'containers on crun and runc' containers -skip '^TestOrdinaryUser$'
define user 'the same without root' containers -run '^TestOrdinaryUser$' -user-tests .
define kills 'the node and the keeper are killed at each step, with 200 pods' containers -run "$container_kills" -pods=200
define kills-user 'the same without root' containers_as_user "$container_kills" -pods=200
for runtime in crun runc; do
	define "cgroup2-$runtime" "containers on $runtime and cgroup v2, in QEMU" containers_in_guest debian $runtime \
		"Contract|PodsOnANode|FailedStart|KeepersDeath|^TestKilledAtEachStep|$container_cgroups"
	define "cgroup2-rules-$runtime" "the runner's other rules there" containers_in_guest debian $runtime "$container_rules"
	define "cgroup2-commands-$runtime" 'commands and the init process there' containers_in_guest debian $runtime "$container_commands"
	define "cgroup2-kept-$runtime" 'idle pods and kept files there' containers_in_guest debian $runtime '^Test(IdlePod|KeptFiles(O|I)|OOMKilledIsNot)'
	define "cgroup2-files-$runtime" 'files and pauses there' containers_in_guest debian $runtime '^Test(Files|Pause|OneCopier|WatchFollows)'
	define "cgroup2-accounts-$runtime" 'metrics, resizing and devices there' containers_in_guest debian $runtime "$container_accounts"
done
define cgroup2-user 'an ordinary user with a delegated cgroup, in QEMU' user_in_guest "$container_cgroups"
define cgroup2-snapshots 'snapshots on cgroup v2, in QEMU' containers_in_guest debian crun '^TestSnapshot(Goes|IsOf|Killed)'
define init 'the init process on amd64 and arm64, emulated' emulated_init
define gvisor 'pods and sessions in gVisor, in QEMU' containers_in_gvisor
define quotas 'project quotas on XFS and ext4, in QEMU' containers_in_guest debian crun WriteBeyondAQuota
define nfs 'NFS volumes, and a server that hangs, in QEMU' containers_in_guest debian crun '^TestNFS'
define old-kernel 'containers on Linux 5.10, which has no cgroup.kill' containers_in_guest 5.10 crun,runc 'OOMKilled|KeptFilesOutlive|^TestKilledAtEachStep|StartedCommands' -pods=2
define oci-conformance 'the OCI distribution suite on the registry' oci_conformance
define csi-sanity 'csi-sanity on the driver of the CSI tests' csi_sanity
define applications 'PostgreSQL, Redis and nginx in containers on three machines' real_applications

containers() { # FLAG...
	need_root
	test_package cluster/container -timeout=55m "$@" -runtimes crun,runc
}

# TestOrdinaryUser starts these tests in another process, so only its log has their results.
containers_as_user() { # TESTS FLAG...
	need_root
	verbose_tests "$1" go test -C cluster/container . -v -timeout=55m -run '^TestOrdinaryUser$' -user-tests "$@" \
		-runtimes crun,runc
}

containers_in_guest() { # KERNEL RUNTIMES TESTS FLAG...
	KERNEL=$1 RUN=$3 FLAGS="-runtimes $2 -patience 10m -interval 500ms ${*:4}" .ci/old-kernel cluster/container
}

user_in_guest() { verbose_tests "$1" containers_in_guest debian crun,runc '^TestOrdinaryUser$/ranges' -user-tests "$1"; }

containers_in_gvisor() {
	. .ci/guest.sh
	fetch_runsc
	# runsc gives a command 10 s to start.
	CLOCK=instructions containers_in_guest debian crun '^TestGVisor' -runsc "$guest_runsc"
}

emulated_init() {
	install_emulators
	test_package cluster/container -run '^TestInitProgram$' -emulate-init
}

oci_conformance() {
	GOBIN=$scratch go install github.com/opencontainers/distribution-spec/conformance@v0.0.0-20260831232431-97274622c111
	CLUSTERPARTS_OCI_CONFORMANCE=$scratch/conformance test_package cluster/container/registry -count=1 -run Conformance
}

csi_sanity() {
	GOBIN=$scratch go install github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.6.0
	CLUSTERPARTS_CSI_SANITY=$scratch/csi-sanity test_package cluster/csi -run Sanity
}

real_applications() {
	need_debian_root
	cluster/container/sitetest/testdata/download "$scratch/packages"
	expect_tests TestShop
	CLUSTERPARTS_DEBIAN_PACKAGES=$scratch/packages test_package cluster/container/sitetest -timeout=30m
}
