package summary

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// addDisks takes the counts that limits and evictions use too.
func (s *Source) addDisks(ctx context.Context, out *nodestats.Summary, pods []Pod) {
	out.Machine.Disk = s.disk.Measure(ctx, s.Dir)

	counts := map[string]workload.DiskUsage{}
	for _, u := range s.DiskUsage(ctx) {
		counts[u.Pod] = u
	}

	for i, p := range pods {
		if u, isCounted := counts[p.Key()]; isCounted && u.Placement == p.Status.Placement {
			addFiles(&out.Pods[i], u)
		}
	}
}

func addFiles(p *nodestats.Pod, u workload.DiskUsage) {
	p.Disk = new(nodestats.Files(u.Total))

	for _, counted := range u.Containers {
		i := slices.IndexFunc(p.Containers, func(c nodestats.Container) bool { return c.Name == counted.Name })
		if i >= 0 {
			p.Containers[i].Layer = new(nodestats.Files(counted.Layer))
			p.Containers[i].Log = new(nodestats.Files(counted.Logs))
		}
	}

	for _, v := range u.Volumes {
		if v.Capacity.Bytes == 0 { // alerts would take it for full
			continue
		}

		p.Volumes = append(p.Volumes, nodestats.Volume{
			Name:      v.Name,
			Claim:     v.Claim,
			Used:      nodestats.Files(v.Used),
			Capacity:  nodestats.Files(v.Capacity),
			Available: nodestats.Files(v.Free),
		})
	}
}
