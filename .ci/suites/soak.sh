# The programs as their operators run them: the orchestrator and the examples, under load and faults.
define runbooks "the orchestrator's demo, tutorial and runbooks" orchestrator_stories
define server-memory "a server's memory levels off" test_package cluster/orchestrator -v -timeout=55m -run ServerMemoryLevelsOff -long
define faults "50 random faults and maintenance commands on the orchestrator's machines, under load" soak
define tickets-processes 'examples/tickets under kills, pauses, partitions, clock jumps and power cuts' tickets_trial internal/testing/ticketstest UnderFaults
define tickets-planted 'that trial finds a missing fence, a local read and a missing fsync' tickets_trial internal/testing/ticketstest PlantedFaults
define tickets-replacements 'all its replicas are replaced 20 times under load, rolling and blue-green' tickets_trial internal/testing/ticketstest Replacements
define tickets-quorum 'it survives a long reboot and an outage in a release, and is restored without a quorum' tickets_trial internal/testing/ticketstest TestQuorum
define tickets-kubernetes 'its StatefulSet is updated, scaled and loses volumes, on Kubernetes' tickets_on Kubernetes
define tickets-orchestrator 'the same on the orchestrator' tickets_on Orchestrator
define quickstart 'the quickstart in each mode, again and again' repeat 20 quickstart
define e2b-sdk "the tests of E2B's JavaScript SDK on examples/sandbox" e2b_sdk

orchestrator_stories() {
	local tools
	need_debian_root
	tools=$(.ci/conformance -build-tools)
	unpack_firewalls "$scratch/firewalls"
	unpack_docker "$scratch/docker"

	# Tests that skip without -long, -docker and -firewalls.
	expect_tests 'TestTutorial|TestDemoPasses|TestRunbookRestoreABackup|TestRunbookPushWithDocker'
	expect_tests 'TestDoctorOpensFirewalls/(ufw|firewalld)'
	PATH=$tools:$PATH test_package cluster/orchestrator -timeout=55m -skip ServerMemoryLevelsOff \
		-long -firewalls "$scratch/firewalls" -docker "$scratch/docker"
}

# Installing docker would start its daemon on this machine.
unpack_docker() ( # DIR
	mkdir -p "$1/packages" && cd "$1/packages"
	apt-get download -q docker.io containerd >/dev/null 2>&1
	for package in *.deb; do dpkg -x "$package" "$1"; done
)

# Installing firewalld would start it on this machine. The tests lay the files over those of simulated machines.
unpack_firewalls() ( # DIR
	mkdir -p "$1/packages" && cd "$1/packages"
	apt-get update -q >/dev/null
	apt-get install -s --no-install-recommends ufw firewalld dbus-daemon | awk '/^Inst/ { print $2 }' |
		xargs apt-get download -q ufw firewalld >/dev/null 2>&1
	for package in *.deb; do dpkg -x "$package" "$1"; done

	# On the machines, /lib is a link into /usr. An upgraded dbus-daemon does not start without its own library.
	cp -a "$1/lib" "$1/usr/"
)

soak() {
	need_root

	# With this file, the soak can move the clock of one machine.
	echo '{"Replace": {"examples/orchestrator/clock.go": "internal/site/testdata/clock.go"}}' >"$scratch/overlay.json"
	go build -overlay "$scratch/overlay.json" -ldflags='-w -checklinkname=0' -o "$scratch/bin/" \
		./examples/orchestrator ./cluster/orchestrator/internal/soak
	"$scratch/bin/soak" -program "$scratch/bin/orchestrator" -seed "$CLUSTERPARTS_SEED" -steps "${STEPS:-50}" -logs "$root/.cache/soak"
}

tickets_trial() { test_package "$1" -v -timeout=55m -run "$2" -tickets; } # DIR TEST

tickets_on() { # PLATFORM
	install_kubernetes
	tickets_trial bench "TestTicketsOn$1"
}

repeat() { # ROUNDS COMMAND: each time with other seeds
	local round
	for round in $(seq "${ROUNDS:-$1}"); do
		echo "round $round, CLUSTERPARTS_SEED=$CLUSTERPARTS_SEED"
		"$2"
		CLUSTERPARTS_SEED=$((CLUSTERPARTS_SEED + 100000))
		RAPID_SEED=$CLUSTERPARTS_SEED
	done
}

# As root with the kernel's rules, in user space, and as an ordinary user.
quickstart() (
	need_root
	bin=$(mktemp -d)
	trap 'rm -rf "$bin"' EXIT
	go build -o "$bin" ./examples/quickstart
	chmod -R a+rX "$bin"
	cd /
	run() { "$@" >"$bin/out" 2>&1 && tail -n 1 "$bin/out" || { cat "$bin/out" && exit 1; }; }
	run "$bin/quickstart" -mode kernel
	run "$bin/quickstart" -mode userspace
	run "${as_nobody[@]}" "$bin/quickstart"
)

# E2B_CHECKOUT is a checkout of E2B's repository, at the commit that examples/sandbox/E2B.md names.
e2b_sdk() {
	[ -n "${E2B_CHECKOUT:-}" ] || not_run "E2B_CHECKOUT is not set"
	need_root
	verbose_tests TestE2BSuite go test ./examples/sandbox -v -timeout=30m -run TestE2BSuite -e2b "$(realpath "$E2B_CHECKOUT")"
}
