package drivers

import (
	"encoding/json"
	"slices"

	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ShowNodes adds a CSINode for each node that has joined to the view of those that clients write.
func ShowNodes(v *kube.View) {
	written := *v
	v.Prefixes = append(slices.Clip(written.Prefixes), schema.Nodes)
	v.Names = storage.NamesBelow(v.Prefixes...)

	v.Read = func(r kube.Reader, name kube.Name) (*kube.Entry, error) {
		if e := readNode(r, name); e != nil {
			return e, nil
		}
		return written.Read(r, name)
	}

	v.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if readNode(kube.TxReader{Tx: tx}, c.Name) != nil {
			return c.Forbid("it shows the drivers that have registered with the node; start or stop those")
		}
		return written.Write(tx, c)
	}
}

// readNode returns nil unless a node of that name has joined.
func readNode(r kube.Reader, name kube.Name) *kube.Entry {
	var node state.NodeInfo
	row, found := r.Get(schema.Nodes + name.Name)
	if !found || json.Unmarshal(row.Value, &node) != nil || node.Status.State == "" {
		return nil
	}

	spec := storagev1.CSINodeSpec{Drivers: []storagev1.CSINodeDriver{}}
	for _, d := range node.Status.CSIDrivers {
		shown := storagev1.CSINodeDriver{Name: d.Name, NodeID: d.NodeID, TopologyKeys: d.TopologyKeys}
		if d.MaxVolumes > 0 {
			shown.Allocatable = &storagev1.VolumeNodeResources{Count: new(d.MaxVolumes)}
		}
		spec.Drivers = append(spec.Drivers, shown)
	}

	meta := &metav1.ObjectMeta{
		Name:              name.Name,
		UID:               kube.UID(row.Key, row.Create, "csinode"),
		CreationTimestamp: metav1.NewTime(node.Status.Joined),
		OwnerReferences: []metav1.OwnerReference{
			{APIVersion: "v1", Kind: "Node", Name: name.Name, UID: kube.UID(row.Key, row.Create, "")},
		},
	}

	body := map[string]any{"apiVersion": storagev1.SchemeGroupVersion.String(), "kind": "CSINode", "spec": spec}
	return kube.NewEntry(meta, row.Mod, kube.Encode(body))
}
