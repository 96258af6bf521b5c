# Upgrades from earlier releases, under load.
define tickets 'examples/tickets of the last release is upgraded node by node, and no request fails' tickets
define clients 'replicas of the last release are upgraded node by node, under old and new clients' clients
define nodes 'processes of the last release are upgraded node by node, and those of v0.4.0 all at once' verbose_tests . cluster/internal/testing/upgradetest/testdata/run
define runbook 'orchestrators of the last release are upgraded under load, and go back' runbook
define systemd 'the same under systemd with cgroup v2, in QEMU' runbook -systemd

runbook() {
	need_root
	verbose_tests RunbookUpgrade .ci/upgrade "$@"
}

clients() {
	extract_last_release "$scratch/clients"
	cp -r internal/testing "$scratch/clients/internal/"
	go test -C "$scratch/clients" -c -o "$scratch/earlier.test" ./internal/testing/platformtest
	verbose_tests Upgraded .ci/on amd64 test -v -run Upgraded ./internal/testing/platformtest -earlier "$scratch/earlier.test"
}

tickets() {
	extract_last_release "$scratch/release"
	go build -C "$scratch/release" -trimpath -ldflags=-w -o "$scratch/tickets" ./examples/tickets
	test_package internal/testing/ticketstest -v -timeout=30m -run TestUpgrade -earlier "$scratch/tickets"
}
