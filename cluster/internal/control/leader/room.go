package leader

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// A save may fail for ever, so each failure releases the pod's room on its node. For a restart, the scheduler sees the
// pod as a waiting one that fits only there. Its binding gives the room back, and the pod's row never leaves the node.

// canRegainRoom reports whether the pod's binding would reach regainRoomTx. Other pods keep their room.
func canRegainRoom(cfg *loop.Config, p *workload.Pod) bool {
	isBuiltIn := cfg != nil && cfg.Pods == nil && cfg.Bind == nil && cfg.CommitBindings == nil
	return isBuiltIn && !LeavesToOthers(cfg, p.Profile)
}

// releaseRoom leaves the scheduler's copy of a pod only the disk, which its files still take.
func releaseRoom(p *scheduler.Pod) {
	const disk = "ephemeral-storage"

	p.Requests = scheduler.Resources{disk: p.Requests[disk]}
	p.HostPorts, p.Share = nil, scheduler.Share{}
}

// podThatWantsRoom has none of the pod's rules for choosing a node, as in any restart on its files.
func podThatWantsRoom(p *workload.Pod) scheduler.Pod {
	placed := p.ForScheduler()
	placed.Share.Device = 0
	home := clusterparts.Requirement{Key: "metadata.name", Operator: clusterparts.OpIn, Values: []string{p.Status.Node}}

	return scheduler.Pod{
		Namespace:    p.Namespace,
		Name:         p.Name,
		Labels:       p.Labels,
		Priority:     p.Priority,
		NoPreemption: p.NoPreemption,
		Profile:      p.Profile,
		Requests:     placed.Requests,
		HostPorts:    placed.HostPorts,
		Share:        placed.Share,
		NodeAffinity: []scheduler.NodeTerm{{Names: []clusterparts.Requirement{home}}},
		Tolerations:  []scheduler.Toleration{{Operator: scheduler.OpExists}},
	}
}

func (b binder) regainRoomTx(tx *raftstore.Tx, to scheduler.Placement) error {
	rows := schema.Unchecked[workload.Pod](b.env.Store, schema.Pods)
	return rows.UpdateTx(tx, to.Pod.String(), func(p *workload.Pod) error {
		if p.Status.Room != schema.RoomWanted || p.Status.Node != to.Node {
			return loop.ErrOutdated
		}

		p.Status.Room, p.Status.Device = "", to.Device
		return nil
	})
}
