# Upgrades from earlier releases, under load.
define tickets 'examples/tickets of the last release is upgraded node by node, and no request fails' tickets
define store 'a store beside nodes and clients of v0.5.0 switches to TTLs once they are upgraded' store
define nodes 'processes of earlier commits are upgraded under load, and take workers' verbose_tests . cluster/internal/upgradetest/testdata/run
define runbook 'orchestrators of the last release and of v0.4.0 are upgraded under load, and go back' runbook
define systemd 'the same under systemd with cgroup v2, in QEMU' runbook -systemd

runbook() {
	need_root
	verbose_tests RunbookUpgrade .ci/upgrade "$@"
}

tickets() {
	extract_commit "$(last_release)" "$scratch/release"
	go build -C "$scratch/release" -trimpath -ldflags=-w -o "$scratch/tickets" ./examples/tickets
	test_package internal/ticketstest -v -timeout=30m -run TestUpgrade -earlier "$scratch/tickets"
}

store() {
	extract_commit c5a7b2cf "$scratch/before-ttls"
	cp -r raftstore/internal/scenarios/testdata/oldnode "$scratch/before-ttls/"
	go build -C "$scratch/before-ttls" -trimpath -ldflags=-w -o "$scratch/oldnode" ./oldnode
	test_package raftstore/internal/scenarios -v -run 'TestUpgradeToTTLs|TestReleaseWithoutTTLsRejectsTheData' -oldnode "$scratch/oldnode"
}
