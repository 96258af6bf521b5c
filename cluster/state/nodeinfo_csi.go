package state

import (
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// NodeDriver is a CSI driver that has registered itself with a node. Kubernetes' API shows it in the node's CSINode.
type NodeDriver struct {
	Name   string `json:"name"`
	NodeID string `json:"nodeID"` // the driver's name for the node; 1 to 256 bytes
	// TopologyKeys are the node's labels that say which of the driver's volumes the node reaches; at most 16.
	TopologyKeys []string `json:"topologyKeys,omitempty"`
	MaxVolumes   int32    `json:"maxVolumes,omitempty"` // 0: no limit
}

const (
	maxNodeDrivers  = 32
	maxNodeIDBytes  = 256
	maxTopologyKeys = 16
)

// ValidateCSIDrivers returns nil, or an error that joins a *clusterparts.FieldError for each fault of CSIDrivers.
func (a NodeAttributes) ValidateCSIDrivers() error {
	errs := validation.FieldErrors{Object: "NodeAttributes"}
	if len(a.CSIDrivers) > maxNodeDrivers {
		errs.Addf("CSIDrivers", "has %d elements; must have at most %d", len(a.CSIDrivers), maxNodeDrivers)
		return errs.Err()
	}

	for i, d := range a.CSIDrivers {
		at := fmt.Sprintf("CSIDrivers[%d].", i)
		if (workload.CSIDriver{Name: d.Name}).Validate() != nil {
			errs.Addf(at+"Name", "is %.80q; must be like disks.example.com", d.Name)
		} else if slices.ContainsFunc(a.CSIDrivers[:i], func(other NodeDriver) bool { return other.Name == d.Name }) {
			errs.Addf(at+"Name", "is %q again; must be unique", d.Name)
		}

		if d.NodeID == "" || len(d.NodeID) > maxNodeIDBytes {
			errs.Addf(at+"NodeID", "has %d bytes; must have 1 to %d", len(d.NodeID), maxNodeIDBytes)
		}
		if d.MaxVolumes < 0 {
			errs.Addf(at+"MaxVolumes", "is %d; must not be negative", d.MaxVolumes)
		}

		if len(d.TopologyKeys) > maxTopologyKeys {
			errs.Addf(at+"TopologyKeys", "has %d elements; must have at most %d", len(d.TopologyKeys), maxTopologyKeys)
			continue
		}
		for _, key := range d.TopologyKeys {
			errs.Check(at+"TopologyKeys", manifest.LabelKey(key))
		}
	}

	return errs.Err()
}
