package keeper

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// Version is that of the protocol and of the files. Within one, fields are only added, and only such as a keeper may
// ignore.
const Version = 1

// The names in the directory of a run.
const (
	SpecFile = "config.json"
	RootDir  = "rootfs"
	// Only the runtime sees what is in it: the namespaces "net", "ipc" and "uts", and each Source by its index.
	MountsDir = "mounts"
	// LayerDir has the file system of Plan.HasLayerImage, but only where the run's root is mounted.
	LayerDir = "layer"

	upperDir    = "upper"
	workDir     = "work"
	planFile    = "plan.json"
	processFile = "process.json" // written between the runtime's create and its start
	exitFile    = "exit.json"
	stoppedFile = "stopped" // the run is ended without its node, so its exit says nothing of its work
)

// Dir is the keeper's directory, as an absolute path.
type Dir string

// Pods has a directory for each pod.
func (d Dir) Pods() string { return filepath.Join(string(d), "pods") }

// Pod returns the directory of a pod. Its directories are its runs.
func (d Dir) Pod(id string) string { return filepath.Join(d.Pods(), id) }

// Run returns the directory of a run, which is the runtime's bundle.
func (d Dir) Run(ref Ref) string { return filepath.Join(d.Pod(ref.Pod), ref.Run) }

// Writable returns the directories of a run's writable layer. The keeper makes those that are missing.
func (d Dir) Writable(ref Ref) []string {
	return []string{filepath.Join(d.Run(ref), upperDir), filepath.Join(d.Run(ref), workDir)}
}

// LayerImage returns the file of Plan.HasLayerImage. It lies outside the run's directory, where an earlier keeper would
// remove it.
func (d Dir) LayerImage(pod string) string { return filepath.Join(d.Pod(pod), "layer.img") }

// HasProcess reports whether a run's process has been created, and is not known to have ended.
func (d Dir) HasProcess(ref Ref) bool {
	return readJSON(filepath.Join(d.Run(ref), processFile), new(processID)) &&
		!readJSON(filepath.Join(d.Run(ref), exitFile), new(Exit))
}

// runtimes has a directory for each OCI runtime, with the runtime's own files.
func (d Dir) runtimes() string { return filepath.Join(string(d), "runtimes") }

// ClearStaleRuntimeState removes the runtimes' own files, unless a run was planned in this boot. A runtime takes its
// directory for a tmpfs: it syncs nothing there, and trusts what it finds. After a power cut, crun would load an empty
// seccomp filter from its cache, and fail each time. No run may be planned during the call.
func (d Dir) ClearStaleRuntimeState() error {
	pods, err := os.ReadDir(d.Pods())
	if err != nil {
		return err
	}

	for _, pod := range pods {
		runs, err := d.listRuns(pod.Name())
		if err != nil && pod.IsDir() {
			return err
		}

		for _, ref := range runs {
			if plan, found := ReadPlan(d.Run(ref)); found && plan.Boot == bootid.Read() {
				return nil
			}
		}
	}

	return rmtree.Remove(d.runtimes())
}

// listRuns returns the runs that have a directory.
func (d Dir) listRuns(pod string) (refs []Ref, err error) {
	entries, err := os.ReadDir(d.Pod(pod))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	for _, entry := range entries {
		if entry.IsDir() {
			refs = append(refs, Ref{pod, entry.Name()})
		}
	}

	return refs, err
}

// socket has the version in its name, so that a keeper of an earlier one can serve its containers beside the present.
func (d Dir) socket() string {
	return filepath.Join(string(d), "keeper-"+strconv.Itoa(Version)+".sock")
}

// Ref names one run of a container.
type Ref struct {
	Pod string `json:"pod"`
	Run string `json:"run"`
}

// ID is the name by which the runtime knows the run.
func (r Ref) ID() string { return r.Pod + "-" + r.Run }

// Plan is what the keeper has to know of a run.
type Plan struct {
	Boot       string      `json:"boot"`
	Runtime    string      `json:"runtime"` // the program's path
	Flags      []string    `json:"flags,omitempty"`
	Layers     []string    `json:"layers"`
	UserXattrs bool        `json:"userXattrs,omitempty"`
	Sources    []Source    `json:"sources,omitempty"`
	Hostname   string      `json:"hostname,omitempty"` // of the pod; default: the machine's
	Cgroup     cgroup.Path `json:"cgroup,omitempty"`
	SharesPIDs bool        `json:"sharesPIDs,omitempty"` // so its other processes do not end with the first
	// Another run of the pod, whose PID namespace is "pid" in MountsDir.
	PIDsOf     string `json:"pidsOf,omitempty"`
	Stdin      bool   `json:"stdin,omitempty"`
	StdinOnce  bool   `json:"stdinOnce,omitempty"`
	TTY        bool   `json:"tty,omitempty"`
	StopSignal string `json:"stopSignal,omitempty"`
	// The first of the machine's IDs that the pod's user namespace has, which is "user" in MountsDir. It needs
	// FeatureUsers. Default: the pod has no user namespace.
	FirstID  uint32 `json:"firstID,omitempty"`
	Tethered bool   `json:"tethered,omitempty"` // it is killed at its deadline, and when its Watch ends

	// HasLayerImage says that Dir.LayerImage has the writable layer, and that those of Dir.Writable are links into
	// LayerDir. RedirectDirs is that of overlay.Stack. Both are for a KeptRun, and need FeatureLayerImage.
	HasLayerImage bool `json:"hasLayerImage,omitempty"`
	RedirectDirs  bool `json:"redirectDirs,omitempty"`

	// MaxOutput bounds the output that the run's commands keep together, unless one of them may keep more. 0: no bound.
	MaxOutput int64 `json:"maxOutput,omitempty"`
}

// Source is what a container mounts: a path of the machine, a tmpfs that lasts as long as the pod, an image, or with
// none of these a SubPath of its own root.
type Source struct {
	Name    string `json:"name"` // for errors; a tmpfs is made once for each name
	Path    string `json:"path,omitempty"`
	Tmpfs   string `json:"tmpfs,omitempty"` // its options
	SubPath string `json:"subPath,omitempty"`
	Create  bool   `json:"create,omitempty"` // a missing SubPath is made
	Shared  bool   `json:"shared,omitempty"` // the container's mounts there reach the machine
	Image   *Image `json:"image,omitempty"`
	// ReadOnly keeps a user namespace from making the mount writable. The spec has the option "ro" too.
	ReadOnly bool `json:"readOnly,omitempty"`
}

// Image is the content of a read-only volume.
type Image struct {
	Layers []string `json:"layers"` // lowest first
}

// Write puts the plan into the directory of a run.
func (p Plan) Write(d Dir, ref Ref) error {
	p.Boot = bootid.Read()
	data, _ := json.Marshal(p) // plain fields
	return ref.WriteFile(filepath.Join(d.Run(ref), planFile), data)
}

// Exit is how a process has ended.
type Exit struct {
	Code      int  `json:"code"`
	OOMKilled bool `json:"oomKilled,omitempty"`
	// With OOMKilled: the run has never reached a limit of its own.
	BelowLimit bool `json:"belowLimit,omitempty"`
	Lost       bool `json:"lost,omitempty"`    // its keeper had died, so nobody got the code
	Expired    bool `json:"expired,omitempty"` // it was killed because it is Tethered
	// Of a command: it was killed as its container ended.
	WithContainer bool `json:"withContainer,omitempty"`
}

// LostExit is the end of a process whose keeper has died.
var LostExit = Exit{Code: killedCode, Lost: true}

// processID names a process within one boot. Its pid alone may be another's by now.
type processID struct {
	PID   int    `json:"pid"`
	Start string `json:"start"`
}

// writeJSON does not sync: what loses the file, a crash of the machine, ends the container too.
func writeJSON(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, data)
}

// readJSON takes a damaged file for a missing one.
func readJSON(path string, v any) (found bool) {
	data, err := os.ReadFile(path)
	return err == nil && json.Unmarshal(data, v) == nil
}

// ReadPlan returns the plan in the directory of a run.
func ReadPlan(dir string) (p Plan, found bool) {
	found = readJSON(filepath.Join(dir, planFile), &p)
	return p, found
}
