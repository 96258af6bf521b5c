package page

import (
	"cmp"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// pageVolume is a claim, or a persistent volume that has none.
type pageVolume struct {
	Claim   string `json:"claim,omitempty"`
	Volume  string `json:"volume,omitempty"`
	State   string `json:"state"`
	Class   string `json:"class,omitempty"`
	Size    int64  `json:"size,omitempty"` // bytes
	Node    string `json:"node,omitempty"`
	Message string `json:"message,omitempty"`
}

func listVolumes(v *view.View) (all []pageVolume) {
	for _, row := range v.Claims.All() {
		c, s := &row.Value, &row.Value.Status
		item := pageVolume{
			Claim:   row.Key,
			Volume:  s.Volume,
			State:   "Pending",
			Class:   cmp.Or(s.Class, c.Class),
			Size:    c.Size,
			Node:    s.Node,
			Message: clipText(s.Message),
		}
		if item.Class == workload.NoClass {
			item.Class = ""
		}

		if s.Deleting {
			item.State = string(workload.VolumeDeleting)
		} else if c.Shared || s.Node != "" || s.Volume != "" {
			item.State = string(workload.VolumeBound)
		}

		all = append(all, item)
	}

	for _, row := range v.Volumes.All() {
		if p, s := &row.Value, &row.Value.Status; s.Phase != workload.VolumeBound || s.Message != "" {
			phase := cmp.Or(s.Phase, workload.VolumeAvailable)
			all = append(all, pageVolume{
				Volume:  row.Key,
				State:   string(phase),
				Class:   p.Class,
				Size:    p.Size,
				Node:    p.Node,
				Message: clipText(s.Message),
			})
		}
	}

	return all
}

func (s *snapshot) describeVolumes(q query) pageList[pageVolume] {
	if !q.mayList(claimResource) {
		return forbiddenList[pageVolume]()
	} else if s.unloaded != "" {
		return unavailableList[pageVolume](s.unloaded)
	}

	all := keepIf(s.volumes, func(v *pageVolume) bool {
		return v.Claim != "" && q.covers(v.Claim) || q.showsGlobal(volumeResource)
	})

	states := map[string]int{}
	for _, v := range all {
		if v.State == "Pending" && v.Message != "" { // without a reason, it only waits for its first pod
			states["Unbound"]++
		}
	}

	list := newPageList(len(all), keepUrgent(all, maxShownVolumes, func(v pageVolume) bool {
		return v.State == "Pending" || v.Message != ""
	}))
	list.States = states
	return list
}
