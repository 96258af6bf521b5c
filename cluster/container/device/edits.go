package device

import (
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Edits are the changes to a container that give it a device. Whoever writes Edits is as powerful as root on the
// machine. The pod's own variables and mounts win over Env and Mounts. Do not modify Edits after passing them on.
type Edits struct {
	Nodes  []Node            `json:"nodes,omitempty"`
	Mounts []Mount           `json:"mounts,omitempty"`
	Env    map[string]string `json:"env,omitempty"`
	Groups []uint32          `json:"groups,omitempty"` // supplementary groups of the container's process; not 0
	Hooks  []Hook            `json:"hooks,omitempty"`
	// CDI names devices of the Container Device Interface, such as "nvidia.com/gpu=0". Their edits are looked up at
	// each start, and need package cdi.
	CDI []string `json:"cdi,omitempty"`
}

// Node is a device file in a container, with the rule of the container's cgroup that allows it.
type Node struct {
	Path     string `json:"path"`               // in the container; absolute; required
	HostPath string `json:"hostPath,omitempty"` // on the machine; absolute; default: Path
	// Access has some of the letters r (read), w (write) and m (mknod), or is "none". Default: "rw".
	Access string `json:"access,omitempty"`

	// Type is "c" for a character device or "b" for a block device, with the numbers Major and Minor. Default: the type
	// and the numbers of HostPath, at each start.
	Type  string `json:"type,omitempty"`
	Major int64  `json:"major,omitempty"`
	Minor int64  `json:"minor,omitempty"`

	// Mode has the file's permissions. Default: those of HostPath, or 0666 if that does not exist.
	Mode fs.FileMode `json:"mode,omitempty"`
	// User and Group own the file. Default: the container's user and group.
	User  *uint32 `json:"user,omitempty"`
	Group *uint32 `json:"group,omitempty"`
}

// Mount puts a file or a directory of the machine into a container, such as a driver's library.
type Mount struct {
	Path     string `json:"path"`     // in the container; absolute, and below the root; required
	HostPath string `json:"hostPath"` // absolute; with a Type, any source; required
	ReadOnly bool   `json:"readOnly,omitempty"`

	Type    string   `json:"type,omitempty"`    // a file system, such as "tmpfs"; default: a bind mount
	Options []string `json:"options,omitempty"` // as for mount(8)
}

// Hook is a program that the OCI runtime calls in the life of a container, as the OCI's specification describes.
type Hook struct {
	// Stage is "prestart", "createRuntime", "createContainer", "startContainer", "poststart" or "poststop". Required.
	Stage   string        `json:"stage"`
	Path    string        `json:"path"`              // absolute; required
	Args    []string      `json:"args,omitempty"`    // beginning with the program's name
	Env     []string      `json:"env,omitempty"`     // as NAME=value
	Timeout time.Duration `json:"timeout,omitempty"` // rounded up to seconds; default: none
}

var hookStages = []string{"prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"}

// Join returns the edits of e followed by those of more. A variable of more wins.
func (e Edits) Join(more Edits) Edits {
	env := maps.Clone(e.Env)
	if env == nil {
		env = more.Env
	} else {
		maps.Copy(env, more.Env)
	}

	return Edits{
		Nodes:  slices.Concat(e.Nodes, more.Nodes),
		Mounts: slices.Concat(e.Mounts, more.Mounts),
		Env:    env,
		Groups: slices.Concat(e.Groups, more.Groups),
		Hooks:  slices.Concat(e.Hooks, more.Hooks),
		CDI:    slices.Concat(e.CDI, more.CDI),
	}
}

// Validate returns nil, or a *clusterparts.FieldError for each invalid field, joined.
func (e Edits) Validate() error {
	errs := validation.FieldErrors{Object: "device.Edits"}
	e.collectFaults(&errs, "")
	return errs.Err()
}

func (e Edits) collectFaults(errs *validation.FieldErrors, prefix string) {
	for i, n := range e.Nodes {
		n.collectFaults(errs, fmt.Sprintf("%sNodes[%d].", prefix, i))
	}

	for i, m := range e.Mounts {
		at := fmt.Sprintf("%sMounts[%d].", prefix, i)
		checkBelowRoot(errs, at+"Path", m.Path)
		if m.Type == "" {
			checkAbsolute(errs, at+"HostPath", m.HostPath)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(e.Env)) {
		if name == "" || strings.Contains(name, "=") || strings.Contains(name+e.Env[name], "\x00") {
			errs.Addf(prefix+"Env", "has %.80q; a variable needs a name without =, and has no zero byte", name)
		}
	}
	if slices.Contains(e.Groups, 0) {
		errs.Add(prefix+"Groups", "has 0, the group of root")
	}

	for i, h := range e.Hooks {
		h.collectFaults(errs, fmt.Sprintf("%sHooks[%d].", prefix, i))
	}

	for i, name := range e.CDI {
		if kind, device, _ := strings.Cut(name, "="); device == "" || !strings.Contains(kind, "/") {
			errs.Addf(fmt.Sprintf("%sCDI[%d]", prefix, i), "is %.80q; must be like example.com/gpu=0", name)
		}
	}
}

func (n Node) collectFaults(errs *validation.FieldErrors, prefix string) {
	checkBelowRoot(errs, prefix+"Path", n.Path)
	if n.HostPath != "" {
		checkAbsolute(errs, prefix+"HostPath", n.HostPath)
	}
	if n.Access != "none" && (len(n.Access) > 3 || strings.Trim(n.Access, "rwm") != "") {
		errs.Addf(prefix+"Access", `is %.20q; must be of the letters r, w and m, or "none"`, n.Access)
	}

	// To a cgroup, the type "a" and a negative number mean all devices.
	const maxMajor, maxMinor = 1<<12 - 1, 1<<20 - 1
	if n.Type != "" && n.Type != "b" && n.Type != "c" {
		errs.Addf(prefix+"Type", `is %.20q; must be "b" or "c"`, n.Type)
	}
	if n.Major < 0 || n.Major > maxMajor || n.Minor < 0 || n.Minor > maxMinor {
		errs.Addf(prefix+"Major", "and Minor are %d:%d; must be from 0:0 to %d:%d",
			n.Major, n.Minor, maxMajor, maxMinor)
	}
}

func (h Hook) collectFaults(errs *validation.FieldErrors, prefix string) {
	checkAbsolute(errs, prefix+"Path", h.Path)
	if !slices.Contains(hookStages, h.Stage) {
		errs.Addf(prefix+"Stage", "is %.40q; must be one of %s", h.Stage, strings.Join(hookStages, ", "))
	}
	if h.Timeout < 0 {
		errs.Add(prefix+"Timeout", "is negative")
	}
}

func checkAbsolute(errs *validation.FieldErrors, field, name string) {
	if !path.IsAbs(name) || strings.Contains(name, "\x00") {
		errs.Addf(field, "is %.80q; must be an absolute path", name)
	}
}

func checkBelowRoot(errs *validation.FieldErrors, field, name string) {
	checkAbsolute(errs, field, name)
	if path.Clean(name) == "/" {
		errs.Addf(field, "is %.80q; must be below the root", name)
	}
}
