# Other systems and architectures: one loopback address as on macOS, Wine, 386, QEMU, and a device with 64 MB.
parts=(./raftstore/... ./membership/... ./scheduler/... ./service/... ./dns/... ./netpolicy/...)

define one-address-quickstart "the README's quickstart, with 127.0.0.1 as the only address" quickstart_as_on_macos
define one-address-tests "the README's tests, with 127.0.0.1 as the only address" readme_tests_on one-address
define one-address-tutorial 'the tutorial, with 127.0.0.1 as the only address' tutorial_as_on_macos
define wine-quickstart "the README's quickstart, under Wine" readme_quickstart_on wine
define wine-tests "the README's tests, under Wine" readme_tests_on wine
define 386 "the six parts' short tests on 386" short_tests_on 386 "${parts[@]}"
define arm64 "the six parts' short tests on arm64, under QEMU" short_tests_on arm64 "${parts[@]}"
define arm 'the short tests of the store and of membership on 32-bit ARM, under QEMU' short_tests_on arm ./raftstore/... ./membership/...
define golden "cluster's rows, hashes and plans, and the keys of a secret, on 386 and arm64" golden_tests_above_parts
define rounding "the code that plans has no fused multiply-add on arm64" check_rounding
define mixed 'one cluster of builds for amd64, 386, arm64, arm and Windows' mixed_cluster
define device 'replicas of the store with 64 MB of memory' small_device

# use_system SYSTEM: installs what .ci/on needs for it. The 32-bit builds get the versions that the main module requires,
# which are older than those of the workspace.
use_system() {
	[ "$(go env GOHOSTOS GOHOSTARCH | xargs)" = 'linux amd64' ] || not_run "it needs linux/amd64"
	case $1 in
	arm64 | arm) install_emulators ;;
	wine) [ -x /usr/lib/wine/wine64 ] || install_packages wine64 ;;
	esac

	case $1 in
	386 | arm) export GOWORK=off ;;
	*) unset GOWORK ;;
	esac
}

# test_on SYSTEM ARG...: go_test for another system.
test_on() {
	use_system "$1"
	with_more_memory .ci/on "$1" test -timeout=55m "${@:2}" -json 2>&1 | gate report "$results"
}

short_tests_on() { test_on "$1" -short "${@:2}"; } # SYSTEM PACKAGE...

readme_quickstart_on() { # SYSTEM FLAG...
	local words
	read -ra words <<<"$(readme_commands)"
	[ "${words[*]:0:2}" = 'go run' ] || fail "the README's first command is not go run"

	use_system "$1"
	with_more_memory .ci/on "$1" "${words[@]:1}" "${@:2}"
}

# On Linux the quickstart would choose network namespaces, which macOS lacks.
quickstart_as_on_macos() { readme_quickstart_on one-address -mode userspace; }

# -short leaves this test out.
tutorial_as_on_macos() {
	expect_tests TestTutorial
	test_on one-address -run 'TestTutorial$' ./examples/tickets
}

# As for the README's reader, a test skips if the system lacks a program or a right.
readme_tests_on() { # SYSTEM
	local words
	read -ra words <<<"$(readme_commands | tail -n 1)"
	[ "${words[*]:0:2}" = 'go test' ] || fail "the README's second command is not go test"

	CLUSTERPARTS_STRICT= test_on "$1" "${words[@]:2}"
}

golden_tests_above_parts() {
	local system tests='OnAllArchitectures|NeverChange|DoNotOverflow|FollowsFromASecretIsFixed'
	expect_tests "$tests"
	for system in 386 arm64; do test_on $system -run "$tests" ./cluster/workload ./internal/certs; done
}

# A golden test finds a fused operation only if its input happens to depend on it. The fix is a conversion that rounds the
# product: float64(x*y) + z.
check_rounding() {
	local package
	for package in $(go list ./scheduler/... ./service ./service/proxy ./service/gateway ./cluster/workload); do
		.ci/on arm64 build -o "$scratch/package.a" "$package"
		go tool objdump "$scratch/package.a" >>"$scratch/instructions"
	done

	grep -q FMULD "$scratch/instructions" || fail "the listing has no multiplications"
	if grep -E '\bFN?M(ADD|SUB)[SD]\b' "$scratch/instructions"; then fail "these instructions round only once"; fi
}

mixed_cluster() {
	local system
	for system in amd64 386 arm64 arm wine; do
		use_system $system
		with_more_memory .ci/on $system test -c -o "$scratch/builds/$system.exe" ./internal/testing/platformtest
	done

	platform_test TestAllBuildsFormOneCluster -builds "$scratch/builds"
}

# Files in a tmpfs would count as the device's memory.
small_device() { TMPDIR=/var/tmp platform_test TestReplicasFitASmallDevice -device; }

# platform_test NAME FLAG...: with its output, which has the figures.
platform_test() { verbose_tests "$1" .ci/on amd64 test -v -timeout=30m -run "$1" ./internal/testing/platformtest "${@:2}"; }
