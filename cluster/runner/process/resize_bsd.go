//go:build unix && !linux

package process

// offerResize offers nothing, since only Linux has cgroups.
func (*processRun) offerResize(*process) {}
