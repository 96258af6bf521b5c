# Other kernels, systemd and reboots, in QEMU.
define network 'the kernel tests on Linux 5.10' .ci/old-kernel
define cgroups 'cgroups on Linux 5.10' cgroups_on_old_kernel
define volumes 'a mounted volume grows, on Linux 5.10' env RUN=GrowsWhileItIsMounted .ci/old-kernel cluster/internal/pod/volume
define wireguard "the kernel's WireGuard, on Linux 5.10" wireguard_on_old_kernel
define systemd 'limits and restarts under systemd' .ci/systemd
define sandbox 'a sandbox keeps its file through each event, under systemd with cgroup v2, in QEMU' sandbox_under_systemd
define upkeep "updates, restarts of services and reboots on a node's machine, in QEMU" .ci/upkeep

cgroups_on_old_kernel() {
	local dirs
	dirs=$(git grep -lE '^func Test\w*(Cgroup|Unenforced)' -- 'cluster/*_test.go' ':!cluster/container' | xargs -n1 dirname | sort -u)
	RUN='Cgroup|Unenforced' .ci/old-kernel $dirs
}

wireguard_on_old_kernel() {
	FLAGS='-kernel -test.parallel 1' verbose_tests 'BehindTwoNATs|NothingPassesInPlain' .ci/old-kernel cluster/wireguard
}

sandbox_under_systemd() {
	command -v systemd-run >/dev/null || install_packages systemd
	KERNEL=debian MEMORY=3G CLOCK=instructions RUN=ThroughEachEvent .ci/old-kernel examples/sandbox
}
