package cluster

import (
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/workerapi"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// SetCSIDrivers replaces the CSI drivers that the node reports as registered with it. The node then updates its row.
// The addon of package cluster/csi calls SetCSIDrivers. Errors: joined *clusterparts.FieldErrors.
//
// Deprecated: Use the addon of package cluster/csi, which reports its drivers itself.
func (n *Node) SetCSIDrivers(drivers []state.NodeDriver) error {
	return n.wiring.setCSIDrivers(drivers)
}

func (w *wiring) setCSIDrivers(drivers []state.NodeDriver) error {
	a := w.currentAttributes()
	a.CSIDrivers = slices.Clone(drivers)
	for i, d := range a.CSIDrivers {
		a.CSIDrivers[i].TopologyKeys = slices.Clone(d.TopologyKeys)
	}

	if err := a.ValidateCSIDrivers(); err != nil {
		return err
	}
	if w.IsWorker() { // or its server would refuse all its attributes
		if err := workerapi.CheckAttributes(a); err != nil {
			return err
		}
	}

	w.csiDrivers.Store(&a.CSIDrivers)
	chans.Signal(w.attributesChanged)
	return nil
}
