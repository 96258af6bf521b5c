package workerapi

import (
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	maxAttributeBytes = 32 << 10
	maxLabelBytes     = 8 << 10 // they go to all nodes
	maxTunnelBytes    = 512
)

// MaxSystemBytes bounds each field of a state.NodeSystem.
const MaxSystemBytes = 256

// CheckAttributes returns *clusterparts.FieldErrors for what no server takes from a worker.
func CheckAttributes(a state.NodeAttributes) error {
	errs := validation.FieldErrors{Object: "cluster.Config"}

	isUnfit := func(a netip.Addr) bool { return !schema.IsFurtherAddr(a) }
	if len(a.FurtherAddrs) > schema.MaxFurtherAddrs || slices.ContainsFunc(a.FurtherAddrs, isUnfit) {
		errs.Addf("FurtherAddrs", "must be at most %d unicast addresses of a machine", schema.MaxFurtherAddrs)
	}

	isUnfitRange := func(p netip.Prefix) bool { return !schema.IsFurtherRange(p) }
	if len(a.FurtherRanges) > schema.MaxFurtherRanges || slices.ContainsFunc(a.FurtherRanges, isUnfitRange) {
		errs.Addf("FurtherRanges", "must be at most %d networks", schema.MaxFurtherRanges)
	}

	// An address that the machine gains must not make the worker's attributes too large.
	a.FurtherAddrs, a.FurtherRanges = nil, nil
	if data, _ := json.Marshal(a); len(data) > maxAttributeBytes || len(a.Tunnel) > maxTunnelBytes {
		errs.Addf("Labels",
			"and the node's other attributes have %d bytes; they must have at most %d, and its tunnel %d",
			len(data), maxAttributeBytes, maxTunnelBytes)
		return errs.Err()
	}

	if data, _ := json.Marshal(a.Labels); len(data) > maxLabelBytes {
		errs.Addf("Labels", "have %d bytes; must have at most %d", len(data), maxLabelBytes)
	}

	s := a.System
	if max(len(s.OS), len(s.Kernel), len(s.MachineID), len(s.UUID), len(s.BootID), len(s.Version)) > MaxSystemBytes {
		errs.Addf("System", "must have at most %d bytes in each field", MaxSystemBytes)
	}

	isUnusable := func(a netip.Addr) bool {
		return !a.IsValid() || a.IsUnspecified() || a.IsMulticast() || a.Is4In6() || a.Zone() != ""
	}

	n := len(a.Addrs)
	if n == 0 || n > 2 || n == 2 && a.Addrs[0].Is4() == a.Addrs[1].Is4() || slices.ContainsFunc(a.Addrs, isUnusable) {
		errs.Addf("Advertise", "is %v; must be a machine's address, and at most one of the other family", a.Addrs)
	}

	errs.AddErrors("", a.ValidateCSIDrivers())
	errs.AddErrors("", scheduler.Node{
		Name:        "node",
		Labels:      a.Labels,
		Allocatable: a.Resources,
		Taints:      a.Taints,
	}.Validate())

	return errs.Err()
}
