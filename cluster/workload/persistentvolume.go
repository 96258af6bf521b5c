package workload

import (
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// PersistentVolume is storage that a [Claim] can be bound to. An operator puts one for storage that exists, and the
// cluster makes one for each claim of a [StorageClass], unless that gets a plain directory. Set one of Path, Driver and
// Other. These, Handle, Node and Nodes can change only while the volume is Available.
type PersistentVolume struct {
	Name   string              `json:"name,omitempty"`   // default: the row's key
	Labels clusterparts.Labels `json:"labels,omitempty"` // for Claim.Selector
	Class  string              `json:"class,omitempty"`  // it needs no row. Default: none
	Size   int64               `json:"size"`             // bytes; required
	Modes  AccessModes         `json:"modes,omitempty"`  // default: ReadWriteOnce

	// Claim, as namespace/name, reserves the volume. Changing it makes a Released volume Available; a new claim with
	// the name of its last one gets it back by naming it. Default: any claim may get it.
	Claim string `json:"claim,omitempty"`
	// DeleteWithClaim has the Driver delete the data, and then the row, when the claim is deleted. Default: the volume
	// is Released.
	DeleteWithClaim bool `json:"deleteWithClaim,omitempty"`

	// Node is the only node that reaches the volume. Of Nodes, one term must match. Default: all nodes reach it.
	Node  string               `json:"node,omitempty"`
	Nodes []scheduler.NodeTerm `json:"nodes,omitempty"`

	// Path is an absolute path on the pod's machine, and PathType is as Volume.HostPathType.
	Path     string `json:"path,omitempty"`
	PathType string `json:"pathType,omitempty"`
	// Local gives the files at Path to the volume's pods, as Kubernetes' local volumes do: Security.FSGroup applies to
	// them. Default: their owners and modes stay, as with hostPath.
	Local bool `json:"local,omitempty"`
	// Driver is [DirectoryDriver] or [LoopDriver], which need Node, or the name of a CSI driver. Handle is its name for
	// the volume, which no other row may have. It is required, but empty while a CSI driver has yet to make the volume;
	// Attributes are the class's Parameters until then.
	Driver string `json:"driver,omitempty"`
	Handle string `json:"handle,omitempty"`
	// Other is a kind of volume that nothing here provides, such as "nfs". A pod that uses it does not start.
	Other string `json:"other,omitempty"`

	// These are for a CSI driver. Secrets has namespace/name by use: provisioner, controller-publish,
	// controller-expand, node-stage, node-publish or node-expand.
	Attributes   map[string]string `json:"attributes,omitempty"`
	FSType       string            `json:"fsType,omitempty"`
	MountOptions []string          `json:"mountOptions,omitempty"`
	ReadOnly     bool              `json:"readOnly,omitempty"`
	Secrets      map[string]string `json:"secrets,omitempty"`

	// Status is written by the cluster. Put and Update keep it as it is.
	Status VolumeStatus `json:"status,omitzero"`
}

// VolumePhase says whose a [PersistentVolume] is.
type VolumePhase string

// The phases of a volume.
const (
	VolumeAvailable VolumePhase = "Available"
	VolumeBound     VolumePhase = "Bound"
	VolumeReleased  VolumePhase = "Released" // its claim is gone; it keeps the data, and no other claim gets it
	VolumeDeleting  VolumePhase = "Deleting" // its driver deletes the data, and then the row
)

// VolumeStatus is what has become of a [PersistentVolume].
type VolumeStatus struct {
	Phase   VolumePhase `json:"phase,omitempty"`
	Claim   string      `json:"claim,omitempty"`   // namespace/name of the one that it is or was bound to
	Modes   AccessModes `json:"modes,omitempty"`   // those of that claim
	Message string      `json:"message,omitempty"` // why its driver has not made, attached, grown or deleted it
	// Size is what it has, in bytes: 0 until it is made, and less than PersistentVolume.Size while it grows. DeviceSize
	// is larger while a CSI driver has grown the device, but not yet the file system.
	Size       int64 `json:"size,omitempty"`
	DeviceSize int64 `json:"deviceSize,omitempty"`
	// Removed means that Delete was called. The row goes when it has no claim and no attachment.
	Removed     bool               `json:"removed,omitempty"`
	Attachments []VolumeAttachment `json:"attachments,omitempty"` // of a CSI volume
}

// VolumeAttachment is a node's right to use a CSI volume. It is stored before the driver is asked, and goes after the
// driver has taken the volume back.
type VolumeAttachment struct {
	Node  string             `json:"node"`
	Since raftstore.Revision `json:"since"` // tells it from the node's earlier ones
	// NodeID is the driver's name for the node. The node sets it to ask for the volume, and has InUse set while it may
	// have it mounted.
	NodeID string `json:"nodeID,omitempty"`
	InUse  bool   `json:"inUse,omitempty"`
	// Attached means that the node may mount the volume, and Context is what the driver needs for that.
	Attached bool              `json:"attached,omitempty"`
	Context  map[string]string `json:"context,omitempty"`
	// Revocable means that the volume can be taken from a node that is lost: the driver can end its access, or it has
	// had none yet.
	Revocable bool `json:"revocable,omitempty"`
	Detaching bool `json:"detaching,omitempty"`
}

// Attachment returns a node's element of Attachments, or nil.
func (s VolumeStatus) Attachment(node string) *VolumeAttachment {
	if i := slices.IndexFunc(s.Attachments, func(a VolumeAttachment) bool { return a.Node == node }); i >= 0 {
		return &s.Attachments[i]
	}
	return nil
}

// Key is the volume's name.
func (v PersistentVolume) Key() string { return v.Name }

// IsCSI reports whether a CSI driver provides the volume.
func (v PersistentVolume) IsCSI() bool { return v.Driver != "" && !isBuiltIn(v.Driver) }

// IsExclusive reports whether only one node at a time may have the volume attached.
func (v PersistentVolume) IsExclusive() bool {
	return v.Status.Modes != ReadOnlyMany && v.Status.Modes&ReadWriteMany == 0
}

// ForScheduler returns the volume as package scheduler sees it. An exclusive one is reached only where it is attached.
func (v PersistentVolume) ForScheduler() scheduler.Volume {
	out := scheduler.Volume{
		Name:     v.Name,
		Labels:   v.Labels,
		Class:    v.Class,
		Capacity: v.Size,
		Modes:    v.Modes.offered().Names(),
		Nodes:    v.Nodes,
		Claim:    v.Claim,
	}
	if v.Status.Phase != VolumeAvailable {
		out.Claim = v.Status.Claim
	}

	if v.Node != "" {
		out.Nodes = narrowTerms(out.Nodes, onNode(v.Node))
	}
	if v.IsCSI() {
		out.Driver, out.Nodes = v.Driver, narrowTerms(out.Nodes, hasDriver(v.Driver))
	}
	if v.IsExclusive() && len(v.Status.Attachments) > 0 {
		out.Nodes = narrowTerms(out.Nodes, onNode(v.Status.Attachments[0].Node))
	}

	return out
}

func onNode(name string) clusterparts.Requirement {
	return clusterparts.Requirement{
		Key:      clusterparts.LabelHostname,
		Operator: clusterparts.OpIn,
		Values:   []string{name},
	}
}

// LabelCSIDriver, followed by a driver's name, is a label of the nodes that have that driver.
const LabelCSIDriver = "csi.clusterparts.github.io/"

func hasDriver(name string) clusterparts.Requirement {
	return clusterparts.Requirement{Key: LabelCSIDriver + name, Operator: clusterparts.OpExists}
}

func narrowTerms(terms []scheduler.NodeTerm, r clusterparts.Requirement) (out []scheduler.NodeTerm) {
	if len(terms) == 0 {
		terms = []scheduler.NodeTerm{{}}
	}
	for _, t := range terms {
		out = append(out, scheduler.NodeTerm{Labels: append(slices.Clip(t.Labels), r), Names: t.Names})
	}
	return out
}

var secretUses = []string{
	"provisioner", "controller-publish", "controller-expand", "node-stage", "node-publish", "node-expand",
}

const maxStorageRowBytes = 64 << 10

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (v PersistentVolume) Validate() error {
	c := newValidator("PersistentVolume", v.Name)
	v.Status = VolumeStatus{}
	c.checkSize("", v, maxStorageRowBytes)
	if len(c.Faults) > 0 {
		return c.Err()
	}

	c.Check("name", manifest.DNSSubdomain(v.Name))
	if err := v.Labels.Validate(); err != nil {
		c.Add("labels", err.Error())
	}

	if v.Class != "" {
		c.Check("class", manifest.DNSSubdomain(v.Class))
	}
	if v.Size <= 0 || v.Size > maxVolumeSize {
		c.Addf("size", "is %d; must be 1 to %d", v.Size, int64(maxVolumeSize))
	}

	c.checkModes("modes", v.Modes)
	if v.Claim != "" {
		c.checkObjectKey("claim", v.Claim)
	}
	if v.Node != "" {
		c.Check("node", manifest.LabelValue(v.Node))
	}

	c.checkNodeTerms("nodes", v.Nodes)
	c.checkVolumeSource(v)
	return c.Err()
}

func (v *validator) checkVolumeSource(pv PersistentVolume) {
	switch {
	case countTrue(pv.Path != "", pv.Driver != "", pv.Other != "") != 1:
		v.Add("", "must have one of path, driver and other")
	case pv.Path != "" && !path.IsAbs(pv.Path) && !filepath.IsAbs(pv.Path):
		v.Addf("path", "is %q; must be absolute", pv.Path)
	case pv.IsCSI():
		v.Check("driver", checkDriverName(pv.Driver))
	case pv.Driver != "":
		v.Check("handle", manifest.DNSSubdomain(pv.Handle))
		if pv.Node == "" { // the handle names a directory
			v.Add("node", "is required with this driver")
		}
	}

	checkOneOf(v, "pathType", pv.PathType, "DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket",
		"CharDevice", "BlockDevice")
	if !pv.IsCSI() && (len(pv.Attributes)+len(pv.MountOptions)+len(pv.Secrets) > 0 || pv.FSType != "" || pv.ReadOnly) {
		v.Add("", "may have attributes, fsType, mountOptions, readOnly and secrets only with a CSI driver")
	}

	for _, use := range slices.Sorted(maps.Keys(pv.Secrets)) {
		checkOneOf(v, "secrets", use, secretUses...)
		v.checkObjectKey("secrets."+use, pv.Secrets[use])
	}
}

func checkDriverName(name string) string {
	if strings.Contains(name, "/") {
		return "must have no slash"
	}
	return manifest.LabelKey(name)
}

func (v *validator) checkObjectKey(path, key string) {
	namespace, name, _ := strings.Cut(key, "/")
	if manifest.DNSLabel(namespace) != "" || manifest.DNSSubdomain(name) != "" {
		v.Addf(path, "is %.80q; must be namespace/name", key)
	}
}

func (v *validator) checkNodeTerms(path string, terms []scheduler.NodeTerm) {
	for i, t := range terms {
		if at := fmt.Sprintf("%s[%d]", path, i); len(t.Labels)+len(t.Names) == 0 {
			v.Add(at, "must have a requirement")
		} else {
			v.AddErrors(at+".", t.Validate())
		}
	}
}
