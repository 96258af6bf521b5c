// Package summary puts a node's nodestats.Summary together, from what the agent knows of its pods and from what the
// kernel counts.
package summary

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
	"github.com/clusterparts/clusterparts/cluster/internal/host/kernelstats"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Pod is a pod that the agent works on.
type Pod struct {
	*workload.Pod
	Run     *podrun.Run // of the whole pod; nil between two runs
	Running []Container
	Cgroup  string // of the whole pod, as a run that has ended named it; or ""
}

// Container is a container that runs.
type Container struct {
	Name     string
	Restarts int
	Started  time.Time
	Run      *podrun.Run
}

// Source has what a summary is made of. It is safe for concurrent use.
type Source struct {
	Node string
	Dir  string // the node's
	Pods func() []Pod
	// DiskUsage is that of cluster.Node.
	DiskUsage func(context.Context) []workload.DiskUsage
	// Network is nil on a node without one.
	Network *podnet.Network
	// Cgroup returns that of cluster.Attachment, or "".
	Cgroup func() string

	disk kernelstats.Disk
}

// Read returns a new summary.
func (s *Source) Read(ctx context.Context, parts nodestats.Parts) *nodestats.Summary {
	pods := s.Pods()
	slices.SortFunc(pods, func(a, b Pod) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})

	kernel := kernelstats.NewReader("")
	out := &nodestats.Summary{Node: s.Node, Time: time.Now(), Machine: kernel.ReadMachine(s.Cgroup(), parts)}
	for _, p := range pods {
		out.Pods = append(out.Pods, readPod(kernel, p, parts))
	}

	if parts&nodestats.Networks != 0 {
		s.addInterfaces(out, pods)
	}
	if parts&nodestats.Disks != 0 {
		s.addDisks(ctx, out, pods)
	}

	return out
}

func readPod(kernel *kernelstats.Reader, p Pod, parts nodestats.Parts) nodestats.Pod {
	out := nodestats.Pod{
		Namespace: p.Namespace,
		Name:      p.Name,
		UID:       p.UID(),
		Placed:    p.Status.Created.Add(p.Status.Waited),
	}

	for _, c := range p.Running {
		out.Containers = append(out.Containers, readContainer(kernel, out.UID, c, parts))
	}

	out.Figures = kernel.ReadPod(findPodCgroup(p), parts)
	if out.CPU == nil {
		out.Figures = sumUse(out.Containers)
	}

	return out
}

// findPodCgroup returns "" unless one cgroup has all containers. Those that an earlier release has started lie outside.
func findPodCgroup(p Pod) string {
	cgroup := p.Cgroup
	for _, c := range p.Running {
		cgroup = c.Run.Identity().PodCgroup
		if cgroup == "" {
			break
		}
	}
	return cgroup
}

func readContainer(kernel *kernelstats.Reader, podUID string, c Container, parts nodestats.Parts) nodestats.Container {
	probes := c.Run.Probes()
	out := nodestats.Container{
		Name:      c.Name,
		ID:        containerid.Of(podUID, c.Name, c.Restarts),
		Image:     c.Run.Pod().Image,
		Started:   c.Started,
		Figures:   kernel.ReadContainer(c.Run.Identity().Cgroup, parts),
		Startup:   readCounts(&probes.Startup),
		Liveness:  readCounts(&probes.Liveness),
		Readiness: readCounts(&probes.Readiness),
	}

	if out.CPU != nil || parts&(nodestats.Use|nodestats.Details) == 0 {
		return out
	}

	if u := c.Run.Usage(); u.Memory != 0 || u.CPU != 0 {
		out.CPU = &nodestats.CPU{Total: u.CPU}
		out.Memory = &nodestats.Memory{Usage: u.Memory, WorkingSet: u.Memory, RSS: u.Memory}
	}

	return out
}

func readCounts(c *podrun.ProbeCounts) nodestats.ProbeCounts {
	return nodestats.ProbeCounts{Passed: uint64(c.Passed.Load()), Failed: uint64(c.Failed.Load())}
}

func sumUse(containers []nodestats.Container) (sum nodestats.Figures) {
	for _, c := range containers {
		if c.CPU == nil {
			continue
		}
		if sum.CPU == nil {
			sum.CPU, sum.Memory = new(nodestats.CPU), new(nodestats.Memory)
		}

		sum.CPU.Total += c.CPU.Total
		sum.Memory.Usage += c.Memory.Usage
		sum.Memory.WorkingSet += c.Memory.WorkingSet
		sum.Memory.RSS += c.Memory.RSS
	}

	return sum
}

// addInterfaces counts a pod's traffic at the machine's end of its link, so one file has all pods.
func (s *Source) addInterfaces(out *nodestats.Summary, pods []Pod) {
	links := map[string]nodestats.Interface{}
	for _, link := range kernelstats.ParseInterfaces(s.Network.ReadCounters()) {
		if podnet.IsInternalLink(link.Name) {
			links[link.Name] = link
		} else {
			out.Machine.Interfaces = append(out.Machine.Interfaces, link)
		}
	}

	slices.SortStableFunc(out.Machine.Interfaces, func(a, b nodestats.Interface) int {
		return cmp.Compare(b.Received.Bytes, a.Received.Bytes)
	})

	for i, p := range pods {
		if p.Run == nil || p.Run.Running().NetNS == "" || p.HostNetwork {
			continue
		}

		if link, found := links[podnet.NamePodLink(p.Run.Pod().Status.Addrs)]; found {
			out.Pods[i].Interfaces = []nodestats.Interface{{Name: "eth0", Received: link.Sent, Sent: link.Received}}
		}
	}
}
