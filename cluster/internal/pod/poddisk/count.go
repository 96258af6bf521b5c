package poddisk

import (
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Count is the result of counting a pod's files, or its claims. Do not modify it.
type Count struct {
	workload.DiskUsage
	ByDevice map[uint64]Amount // Total, by file system of the node
	// IsPartial means that the count goes on. Only ByDevice is set, to what has been found so far.
	IsPartial bool

	commands map[string]int64 // by container: the bytes of its Layer that are kept for its commands
}

// countParts counts the parts of the pod first. What then remains in its directories counts only for the whole.
func (a *Account) countParts(ctx context.Context, c *Counter) *Count {
	a.mu.Lock()
	layers, podDir := maps.Clone(a.layers), a.podDir
	trustsQuotas := len(layers) > 0 && !a.leftProject
	a.mu.Unlock()

	count := &Count{commands: map[string]int64{}}
	var walked []string // the volumes in which deleted files are still to be found
	for _, v := range a.volumes {
		usage := workload.VolumeDiskUsage{Name: v.name}
		isCounted := false
		if trustsQuotas && v.project != nil {
			usage.Used, isCounted = c.addProject(v.project.Project, v.dir)
		}
		if !isCounted {
			usage.Used = c.Add(ctx, v.dir)
			walked = append(walked, v.dir)
		}

		count.Volumes = append(count.Volumes, usage)
	}

	for _, container := range a.containers {
		usage := workload.ContainerDiskUsage{Name: container.name}
		usage.Logs = a.countLogs(ctx, c, container.name)
		if container.name == a.main {
			usage.Layer = c.Add(ctx, a.all.cfg.Dirs.Work(a.key))
		}

		if l, found := layers[container.name]; found {
			ofCommands := countCommands(ctx, c, l.Dir)
			count.commands[container.name] = ofCommands.Bytes
			add(&usage.Layer, ofCommands)
			add(&usage.Layer, a.countLayer(ctx, c, l, walked, count))
			delete(layers, container.name)
		} else {
			add(&usage.Layer, a.askRunner(c, container.name))
		}

		count.Containers = append(count.Containers, usage)
	}

	for name, l := range layers { // of Pod.Debug
		a.countLogs(ctx, c, name)
		a.countLayer(ctx, c, l, walked, count)
	}

	c.Add(ctx, a.all.cfg.Dirs.Of(a.key))
	c.Add(ctx, podDir)

	for i, v := range a.volumes {
		usage := &count.Volumes[i]
		usage.Capacity, usage.Free, _ = MeasureDisk(v.dir)
		if v.limit > 0 {
			usage.Capacity.Bytes = min(usage.Capacity.Bytes, v.limit)
			usage.Free.Bytes = min(usage.Free.Bytes, max(v.limit-usage.Used.Bytes, 0))
		}
	}

	count.ByDevice = c.ByDevice()
	for _, used := range count.ByDevice {
		add(&count.Total, used)
	}

	return count
}

func (a *Account) countLogs(ctx context.Context, c *Counter, container string) (sum Amount) {
	if container == a.main {
		container = ""
	}

	for _, log := range a.all.cfg.Logs.ListFiles(a.key, container) {
		add(&sum, c.Add(ctx, log.Path))
	}

	return sum
}

// countCommands counts what package container keeps beside a layer for the commands of sessions, mainly their output.
func countCommands(ctx context.Context, c *Counter, layerDir string) (sum Amount) {
	names, _ := fs.Glob(os.DirFS(layerDir), "command-*") // the pattern is valid
	for _, name := range names {
		add(&sum, c.Add(ctx, filepath.Join(layerDir, name)))
	}
	return sum
}

// countLayer also adds the deleted files that the container holds in the walked volumes to those volumes.
func (a *Account) countLayer(ctx context.Context, c *Counter, l layer, walked []string, count *Count) (sum Amount) {
	isCounted := false
	if l.MeasureWritable != nil {
		sum, isCounted = l.MeasureWritable(), true
		c.addImages(sum.Bytes, l.Writable)
		count.Total.Inodes += sum.Inodes // no disk of the node has them
	} else if l.KeepsProject && l.project != nil {
		sum, isCounted = c.addProject(l.project.Project, l.Writable...)
	}
	add(&sum, c.Add(ctx, l.Dir))

	if l.PIDs == nil || isCounted && len(walked) == 0 {
		return sum
	}

	for _, f := range findDeleted(ctx, l.PIDs(), walked) {
		i := slices.IndexFunc(a.volumes, func(v volume) bool { return v.dir == f.volume })
		if i >= 0 {
			add(&count.Volumes[i].Used, c.addDeleted(f, f.volume))
		} else if !isCounted {
			add(&sum, c.addDeleted(f, l.Dir))
		}
	}

	return sum
}

// askRunner returns the Usage.Disk of a container.
func (a *Account) askRunner(c *Counter, container string) (used Amount) {
	for _, run := range a.runs() {
		if run.Pod().MainName() == container {
			used.Bytes = max(run.Usage().Disk, 0)
		}
	}

	if used.Bytes > 0 {
		device, _ := DeviceOf(a.all.cfg.Dirs.Of(a.key))
		c.record(device, used)
	}

	return used
}

// countClaims reads the directories only of those that share a local file system. A count must not wait for a file
// server, since Close waits for the count.
func (a *Account) countClaims(ctx context.Context, c *Counter) *Count {
	count := &Count{}
	runs := a.runs()
	if len(runs) == 0 {
		return nil
	}

	r := runs[0].Running()
	for _, claim := range slices.Sorted(maps.Keys(r.Volumes)) {
		dir := r.Volumes[claim]
		usage := workload.VolumeDiskUsage{Name: nameOfClaim(&r.Pod, claim), Claim: claim}
		disk, isKnown := inspectClaim(ctx, dir)
		if !isKnown {
			continue
		}

		usage.Capacity, usage.Free, usage.Used = disk.size, disk.free, disk.used
		if disk.isShared {
			usage.Used = c.Add(ctx, dir)
		}

		count.Volumes = append(count.Volumes, usage)
	}

	return count
}

type claimDisk struct {
	size, free, used Amount
	isShared         bool
}

// inspectClaim does not wait beyond ctx, since the claim may be on a file server that has gone.
func inspectClaim(ctx context.Context, dir string) (disk claimDisk, isKnown bool) {
	found := make(chan claimDisk, 1)
	go func() {
		defer close(found)
		if remotefs.AwaitFUSE(ctx, dir) != nil {
			return
		}

		device, exists := DeviceOf(dir)
		if !exists {
			return
		}

		var d claimDisk
		d.size, d.free, d.used = MeasureDisk(dir)
		parent, _ := DeviceOf(filepath.Dir(dir))
		d.isShared = device == parent && isLocal(dir)
		found <- d
	}()

	select {
	case disk, isKnown = <-found:
	case <-ctx.Done():
	}

	return disk, isKnown
}

func nameOfClaim(p *workload.Pod, claim string) string {
	for _, v := range p.Volumes {
		if mounted, _ := p.Volume(v.Name); mounted.Claim == claim {
			return v.Name
		}
	}
	return strings.TrimSuffix(claim, "-"+p.Name) // that of a StatefulSet's template
}

func isWithin(path, dir string) bool { return strings.HasPrefix(path, dir+string(filepath.Separator)) }
