// Package upgradetest upgrades real processes of earlier commits under load, as docs/upgrading.md says.
// testdata/run runs its tests.
package upgradetest
