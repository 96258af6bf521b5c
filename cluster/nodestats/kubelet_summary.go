package nodestats

import (
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/internal/exposition"
)

// This file has /stats/summary, whose format is the type Summary of k8s.io/kubelet/pkg/apis/stats/v1alpha1.

type object = map[string]any

// cpuRates remembers the processor times of the last summary, since the format has a rate too.
type cpuRates struct{ last map[rateKey]cpuSample }

type rateKey struct {
	pod, container string // the pod's UID
	started        int64
}

type cpuSample struct {
	time      time.Time
	total     time.Duration
	nanoCores uint64
}

// minRateWindow keeps two clients that ask at nearly the same time from getting noise.
const minRateWindow = time.Second

// summaryWriter writes one summary.
type summaryWriter struct {
	*Summary
	stamp       string
	last, taken map[rateKey]cpuSample
}

func (r *cpuRates) writeSummary(t *exposition.Text, s *Summary) {
	w := summaryWriter{Summary: s, stamp: formatTime(s.Time), last: r.last, taken: map[rateKey]cpuSample{}}
	r.last = w.taken

	pods := []object{}
	for i := range s.Pods {
		if p := &s.Pods[i]; len(p.Containers) > 0 || p.CPU != nil {
			pods = append(pods, w.describePod(p))
		}
	}

	data, _ := json.Marshal(object{"node": w.describeNode(), "pods": pods}) // texts and whole numbers
	t.Bytes = append(t.Bytes, data...)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func (w summaryWriter) describeNode() object {
	m := &w.Machine
	node := object{"nodeName": w.Node, "startTime": formatTime(m.Booted)}
	w.addUse(node, &m.Figures, rateKey{}, m.Booted, m.MemoryBytes)
	w.addNetwork(node, m.Interfaces)

	if m.Disk != nil {
		node["fs"] = w.describeFiles(m.Disk, Files{m.Disk.Used, m.Disk.Inodes - m.Disk.FreeInodes})
	}
	if m.Tasks != nil && m.Limits != nil {
		node["rlimit"] = object{"time": w.stamp, "maxpid": m.Limits.Threads, "curproc": m.Tasks.Threads}
	}

	return node
}

func (w summaryWriter) describePod(p *Pod) object {
	pod := object{
		"podRef":    object{"name": p.Name, "namespace": p.Namespace, "uid": p.UID},
		"startTime": formatTime(p.Placed),
	}
	w.addUse(pod, &p.Figures, rateKey{pod: p.UID}, p.Placed, 0)
	w.addNetwork(pod, p.Interfaces)
	w.addFiles(pod, "ephemeral-storage", p.Disk)

	containers := []object{}
	var tasks []*Tasks
	for i := range p.Containers {
		c := &p.Containers[i]
		container := object{"name": c.Name, "startTime": formatTime(c.Started)}
		w.addUse(container, &c.Figures, rateKey{p.UID, c.Name, c.Started.Unix()}, c.Started, 0)
		w.addFiles(container, "rootfs", c.Layer)
		w.addFiles(container, "logs", c.Log)
		containers = append(containers, container)

		if c.Tasks != nil {
			tasks = append(tasks, c.Tasks)
		}
	}

	pod["containers"] = containers
	if len(tasks) > 0 {
		pod["process_stats"] = object{"process_count": countProcesses(tasks)}
	}
	if len(p.Volumes) > 0 {
		pod["volume"] = w.describeVolumes(p)
	}

	return pod
}

func countProcesses(tasks []*Tasks) (count int64) {
	for _, t := range tasks {
		count += t.Processes
	}
	return count
}

func (w summaryWriter) describeVolumes(p *Pod) (volumes []object) {
	for _, v := range p.Volumes {
		room := Filesystem{
			Capacity:   v.Capacity.Bytes,
			Available:  v.Available.Bytes,
			Inodes:     v.Capacity.Inodes,
			FreeInodes: v.Available.Inodes,
		}

		volume := w.describeFiles(&room, v.Used)
		volume["name"] = v.Name
		if v.Claim != "" {
			volume["pvcRef"] = object{"name": v.Claim, "namespace": p.Namespace}
		}
		volumes = append(volumes, volume)
	}

	return volumes
}

// addUse takes capacity for the limit on memory, unless the figures have one. 0 is none.
func (w summaryWriter) addUse(to object, f *Figures, key rateKey, started time.Time, capacity int64) {
	if f.CPU != nil {
		to["cpu"] = object{
			"time":                 w.stamp,
			"usageCoreNanoSeconds": f.CPU.Total.Nanoseconds(),
			"usageNanoCores":       w.takeRate(key, started, f.CPU.Total),
		}
	}

	if f.Memory == nil {
		return
	}

	memory := object{
		"time":            w.stamp,
		"usageBytes":      f.Memory.Usage,
		"workingSetBytes": f.Memory.WorkingSet,
		"rssBytes":        f.Memory.RSS,
	}
	if f.Cgroup != "" {
		memory["pageFaults"] = f.Memory.PageFaults
		memory["majorPageFaults"] = f.Memory.MajorPageFaults
	}

	if f.Limits != nil && f.Limits.Memory > 0 {
		capacity = f.Limits.Memory
	}
	if capacity > 0 {
		memory["availableBytes"] = max(capacity-f.Memory.WorkingSet, 0)
	}

	to["memory"] = memory
}

// takeRate returns the average since the last summary, or else since the start.
func (w summaryWriter) takeRate(key rateKey, started time.Time, total time.Duration) uint64 {
	earlier, isKnown := w.last[key]
	if isKnown && w.Time.Sub(earlier.time) < minRateWindow {
		w.taken[key] = earlier
		return earlier.nanoCores
	}
	if !isKnown || earlier.total > total {
		earlier = cpuSample{time: started}
	}

	window := max(w.Time.Sub(earlier.time), minRateWindow)
	nanoCores := uint64(max(total-earlier.total, 0).Seconds() / window.Seconds() * 1e9)
	w.taken[key] = cpuSample{w.Time, total, nanoCores}
	return nanoCores
}

// addNetwork also shows the first interface by itself, as a kubelet shows eth0.
func (w summaryWriter) addNetwork(to object, interfaces []Interface) {
	if len(interfaces) == 0 {
		return
	}

	describe := func(i Interface) object {
		return object{
			"name":    i.Name,
			"rxBytes": i.Received.Bytes, "rxErrors": i.Received.Errors,
			"txBytes": i.Sent.Bytes, "txErrors": i.Sent.Errors,
		}
	}

	var all []object
	for _, i := range interfaces {
		all = append(all, describe(i))
	}

	network := describe(interfaces[0])
	network["time"] = w.stamp
	network["interfaces"] = all
	to["network"] = network
}

// addFiles is for files on the node's disk.
func (w summaryWriter) addFiles(to object, name string, used *Files) {
	if used != nil && w.Machine.Disk != nil {
		to[name] = w.describeFiles(w.Machine.Disk, *used)
	}
}

func (w summaryWriter) describeFiles(on *Filesystem, used Files) object {
	return object{
		"time":          w.stamp,
		"capacityBytes": on.Capacity, "availableBytes": on.Available, "usedBytes": used.Bytes,
		"inodes": on.Inodes, "inodesFree": on.FreeInodes, "inodesUsed": used.Inodes,
	}
}
