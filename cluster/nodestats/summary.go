package nodestats

import "time"

// Parts chooses the figures of a [Summary], since each costs the node some reads. Without any part, a summary still
// lists the pods and their running containers.
type Parts uint

// The parts of a summary.
const (
	Use      Parts = 1 << iota // CPU and Memory
	Details                    // Use, and Limits, Throttling, Tasks, IO, Memory.Peak and Memory.OOMKills
	Networks                   // Interfaces
	Disks                      // Disk, Layer, Log and Volumes

	All = Use | Details | Networks | Disks
)

// Summary is the state of one node at one moment.
type Summary struct {
	Node    string
	Time    time.Time
	Machine Machine
	Pods    []Pod // that are placed on the node and have not finished, sorted by namespace and name

	// Evictions counts the pods that the node has evicted since it was opened, by a kubelet's name for the signal, such
	// as "memory.available". It is nil on a node that runs no pods.
	Evictions map[string]uint64
}

// Machine is all that runs on the node's machine, including other programs. If the machine is itself a container with a
// cgroup namespace, the Figures are those of that container.
type Machine struct {
	Booted      time.Time
	Cores       int
	MemoryBytes int64 // or a lower limit of a cgroup above all pods; Memory is then that cgroup's
	Figures

	Interfaces []Interface // without loopback and the links of pods; the one that has received most is first
	Disk       *Filesystem // that has the node's directory
}

// Pod is a pod on the node.
type Pod struct {
	Namespace, Name, UID string
	Placed               time.Time
	// Figures are those of the pod's cgroup, which also count memory volumes and containers that have ended. For a pod
	// without a cgroup, CPU and Memory are the sums over its running containers.
	Figures
	Containers []Container // that run, in the order of their start

	// Interfaces is empty unless the pod has a network namespace.
	Interfaces []Interface
	// Disk is all that counts against the pod's limit on ephemeral storage: writable layers, logs, and volumes that
	// begin empty.
	Disk    *Files
	Volumes []Volume
}

// Container is the present run of a container. Its counters begin anew when the container restarts.
type Container struct {
	Name    string
	ID      string // as in the pod's status in Kubernetes' API, without the scheme
	Image   string // as the pod names it
	Started time.Time
	Figures

	Layer *Files // what the container has written outside its volumes
	Log   *Files

	// The probes count from the start of the run, or of the node's program if that is later.
	Startup, Liveness, Readiness ProbeCounts
}

// ProbeCounts counts the checks of a probe.
type ProbeCounts struct{ Passed, Failed uint64 }

// Figures are what the kernel counts for a group of processes.
type Figures struct {
	Cgroup     string // the path from the root of the cgroups, or ""
	CPU        *CPU
	Memory     *Memory
	Limits     *Limits
	Throttling *Throttling // nil without a limit on CPU
	Tasks      *Tasks      // nil for a pod
	IO         []BlockIO   // nil for a pod
}

// CPU is processor time. User and System are 0 unless the figures come from a cgroup, and may need [Details].
type CPU struct{ Total, User, System time.Duration }

// Memory has amounts in bytes, and counters.
type Memory struct {
	Usage int64 // with cached files
	// WorkingSet is Usage without the cached files that have not been used lately. Kubernetes' tools show this amount.
	WorkingSet int64
	RSS        int64 // anonymous memory
	Cache      int64 // files, including those of memory volumes
	MappedFile int64
	Swap       int64
	Peak       int64 // the highest Usage; 0 if the kernel does not tell

	PageFaults, MajorPageFaults uint64
	// OOMKills counts the processes that the kernel has killed for lack of memory. With cgroups of version 1, a pod
	// does not count those of its containers.
	OOMKills uint64
}

// Limits are those that the kernel enforces on the cgroup itself. 0 is no limit. A machine has only Threads.
type Limits struct {
	CPUQuota, CPUPeriod time.Duration // so much processor time in each period
	Memory              int64         // bytes
	Threads             int64
}

// Throttling says how a limit on CPU has held the processes up.
type Throttling struct {
	Periods          uint64 // in which a process wanted to run
	ThrottledPeriods uint64
	Time             time.Duration
}

// Tasks counts processes. Processes and Descriptors are 0 for a machine. Before Linux 6.2, the count of Descriptors
// ends at 20,000.
type Tasks struct{ Processes, Threads, Descriptors int64 }

// BlockIO counts the transfers of one block device.
type BlockIO struct {
	Device                string // such as "/dev/sda"
	Reads, Writes         uint64
	ReadBytes, WriteBytes uint64
}

// Interface counts the traffic of a network interface.
type Interface struct {
	Name           string
	Received, Sent Traffic
}

// Traffic is one direction of an [Interface].
type Traffic struct{ Bytes, Packets, Errors, Dropped uint64 }

// Filesystem is the room of a file system. Available is what an ordinary user may still write.
type Filesystem struct {
	Device                    string // such as "/dev/sda1"; "" if the file system is on no block device
	Capacity, Used, Available int64  // bytes
	Inodes, FreeInodes        int64
}

// Files is what some files take of a file system.
type Files struct{ Bytes, Inodes int64 }

// Volume is a claim of a pod, or a volume that the node has made for the pod on its disk.
type Volume struct {
	Name  string // in the pod
	Claim string // in the pod's namespace, or ""
	Used  Files
	// Capacity and Available are those of the volume's file system, which the volume may share with other files. A
	// limit on the volume lowers them.
	Capacity, Available Files
}
