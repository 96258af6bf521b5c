package pressure

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Pod is one that could be evicted.
type Pod struct {
	*workload.Pod
	Dir     string              // what its eviction removes
	Volumes map[string]string   // what it leaves
	Usage   func() runner.Usage // as its runner measures it
}

type cause struct {
	pod *workload.Pod
	why string
}

// findLargest returns the pod that is furthest beyond what it has asked for. One whose eviction would hardly help is left alone: the
// cause may be another program of the machine. For that reason all stay, while half of the room is left, if they could not end the
// shortage together.
func (s *shortage) findLargest(pods []Pod, resource string, use func(Pod) int64, explain func(used int64) string) (found *cause) {
	largest, freeable := s.least/16, int64(0)
	for _, p := range pods {
		used, requested := use(p), p.Requests[resource]
		if p.Finished() {
			requested = 0
		}
		if used-requested > s.least/16 {
			freeable += used
		}
		if used-requested > largest {
			largest, found = used-requested, &cause{p.Pod, explain(used)}
		}
	}
	if s.free >= s.least/2 && s.free+freeable < s.least {
		return nil
	}
	return found
}

func (m *Monitor) findMemoryCause(_ context.Context, pods []Pod) *cause {
	return m.memory.findLargest(pods, "memory", func(p Pod) int64 { return p.Usage().Memory },
		func(used int64) string { return "it used " + formatBytes(used) + " of memory" })
}

func (m *Monitor) findInodeCause(ctx context.Context, pods []Pod) *cause {
	return m.inodes.findLargest(pods, "", func(p Pod) int64 { _, files := m.measureTree(ctx, p.Dir); return files },
		func(used int64) string { return fmt.Sprint("it had ", used, " files") })
}

// findDiskCause turns to claims only when half of the room is gone. Stopping their pod frees nothing, but keeps the rest.
func (m *Monitor) findDiskCause(ctx context.Context, pods []Pod) *cause {
	found := m.disk.findLargest(pods, "ephemeral-storage", func(p Pod) int64 {
		bytes, _ := m.measureTree(ctx, p.Dir)
		return bytes + p.Usage().Disk
	}, func(used int64) string { return "it used " + formatBytes(used) + " of the disk" })
	if found != nil {
		return found
	}
	before := m.claimsAtFirst
	m.claimsAtFirst = map[string]int64{}
	found = m.disk.findLargest(pods, "", func(p Pod) (grown int64) {
		for _, dir := range p.Volumes {
			bytes, _ := m.measureTree(ctx, dir)
			grown += bytes
		}
		first, known := before[p.Key()]
		if !known {
			first = grown
		}
		// A claim can fill the disk between two measurements. It was no larger before than all that was on the disk.
		first = min(first, grown, m.usedBeforeShortage)
		m.claimsAtFirst[p.Key()] = first
		return grown - first
	}, func(grown int64) string { return "its claims grew by another " + formatBytes(grown) })
	if m.disk.free >= m.disk.least/2 {
		return nil
	}
	return found
}

// measureTree counts what is on the disk of the node's directory. It follows no links, and skips what it cannot read.
func (m *Monitor) measureTree(ctx context.Context, dir string) (bytes, files int64) {
	root, err := os.Stat(m.cfg.Dir)
	if err != nil {
		return 0, 0
	}
	disk, _ := inspectFile(root)
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, _ = entry.Info() // it may have gone
		}
		if info == nil {
			return ctx.Err()
		}
		if device, size := inspectFile(info); device == disk {
			bytes, files = bytes+size, files+1
		} else if entry.IsDir() {
			return filepath.SkipDir
		}
		return ctx.Err()
	})
	return bytes, files
}
