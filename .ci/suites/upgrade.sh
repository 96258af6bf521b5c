# Upgrades from earlier releases, under load.
define nodes 'processes of earlier commits are upgraded under load, and take workers' verbose_tests . cluster/internal/upgradetest/testdata/run
define runbook 'orchestrators of the last release and of v0.4.0 are upgraded under load, and go back' runbook
define systemd 'the same under systemd with cgroup v2, in QEMU' runbook -systemd

runbook() {
	need_root
	verbose_tests RunbookUpgrade .ci/upgrade "$@"
}
