// Package upgradetest upgrades real processes of earlier commits under load, as docs/reference/upgrading.md says.
// testdata/run runs its tests.
package upgradetest
