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

// PersistentVolume is storage that a [Claim] can be bound to. An operator puts a volume for storage that already
// exists. The cluster creates a volume for each claim of a [StorageClass], unless the claim gets a plain directory. Set
// one of Path, Driver, NFS and Other. Those four fields, Handle, Node and Nodes can change only while the volume is
// Available.
type PersistentVolume struct {
	Name   string              `json:"name,omitempty"`   // default: the row's key
	Labels clusterparts.Labels `json:"labels,omitempty"` // for Claim.Selector
	Class  string              `json:"class,omitempty"`  // it needs no row. Default: none
	Size   int64               `json:"size"`             // bytes; required
	Modes  AccessModes         `json:"modes,omitempty"`  // default: ReadWriteOnce

	// Claim reserves the volume for the claim with this namespace/name. Changing Claim makes a Released volume
	// Available. A new claim with the name of the volume's last claim gets the volume back by naming the volume,
	// unless the claim's namespace has been created again since. Default: any claim may get the volume.
	Claim string `json:"claim,omitempty"`
	// ClaimUID narrows Claim to the one claim that has this UID in Kubernetes' API. If that claim is deleted or gets
	// other storage first, the volume is Released. A change of Claim clears ClaimUID. Default: any claim of that name.
	ClaimUID string `json:"claimUID,omitempty"`
	// DeleteWithClaim makes the Driver delete the data, and then the row, when the claim is deleted. An external volume
	// is Released, and its Provisioner deletes both. Default: the volume is Released, and stays.
	DeleteWithClaim bool `json:"deleteWithClaim,omitempty"`
	// Provisioner is the external provisioner that has made the volume. See [PersistentVolume.IsExternal].
	Provisioner string `json:"provisioner,omitempty"`

	// Node is the only node that can reach the volume. Nodes restricts the nodes by terms, of which one must match.
	// Default: all nodes can reach the volume.
	Node  string               `json:"node,omitempty"`
	Nodes []scheduler.NodeTerm `json:"nodes,omitempty"`

	// Path is an absolute path on the pod's machine, and PathType means the same as Volume.HostPathType.
	Path     string `json:"path,omitempty"`
	PathType string `json:"pathType,omitempty"`
	// Local gives the files at Path to the volume's pods, as Kubernetes' local volumes do: Security.FSGroup applies to
	// the files. Default: the files' owners and modes stay, as with hostPath.
	Local bool `json:"local,omitempty"`
	// Driver is [DirectoryDriver] or [LoopDriver], which both need Node, or the name of a CSI driver. Handle is the
	// driver's name for the volume, which no other row may have. Handle is required, except while a CSI driver has yet
	// to create the volume. Until then, Attributes are the Parameters of the volume's class.
	Driver string `json:"driver,omitempty"`
	Handle string `json:"handle,omitempty"`
	// NFS is a directory of an NFS server, which the node of each pod mounts with MountOptions. Those are the options
	// of nfs(5) that neither name an address nor weaken the mount.
	NFS *NFS `json:"nfs,omitempty"`
	// Other is a kind of volume that the cluster cannot provide, such as "iscsi". A pod that uses such a volume does
	// not start. A stored volume with NFS also has "nfs" here.
	Other string `json:"other,omitempty"`

	// Attributes, FSType, MountOptions, ReadOnly and Secrets are passed to a CSI driver. Secrets has the namespace/name
	// of a Secret for each use: provisioner, controller-publish, controller-expand, node-stage, node-publish or
	// node-expand.
	Attributes   map[string]string `json:"attributes,omitempty"`
	FSType       string            `json:"fsType,omitempty"`
	MountOptions []string          `json:"mountOptions,omitempty"`
	ReadOnly     bool              `json:"readOnly,omitempty"`
	Secrets      map[string]string `json:"secrets,omitempty"`

	// Status is written by the cluster. Put and Update leave Status unchanged.
	Status VolumeStatus `json:"status,omitzero"`
}

// stored: v0.3.0. Other has "nfs" for the nodes of that release and of earlier ones, which do not know the field NFS.

// otherBlockDevice is the Other of a volume with the volumeMode Block.
const otherBlockDevice = "block device"

// VolumePhase says whether a [PersistentVolume] is free, is bound, or has lost its claim.
type VolumePhase string

// The phases of a volume.
const (
	VolumeAvailable VolumePhase = "Available"
	VolumeBound     VolumePhase = "Bound"
	VolumeReleased  VolumePhase = "Released" // its claim is gone; it keeps the data, and no other claim gets it
	VolumeDeleting  VolumePhase = "Deleting" // its driver deletes the data, and then the row
)

// VolumeStatus is the observed state of a [PersistentVolume].
type VolumeStatus struct {
	Phase   VolumePhase `json:"phase,omitempty"`
	Claim   string      `json:"claim,omitempty"`   // namespace/name of the one that it is or was bound to
	Modes   AccessModes `json:"modes,omitempty"`   // those of that claim
	Message string      `json:"message,omitempty"` // why its driver has not made, attached, grown or deleted it
	// ReleasedAt is the revision at which the volume lost that claim, and ClaimCreated is the revision that created the
	// claim's row. Both are 0 while the volume is Available or Bound, and if they are not known.
	ReleasedAt   raftstore.Revision `json:"releasedAt,omitempty"`
	ClaimCreated raftstore.Revision `json:"claimCreated,omitempty"`
	// Size is the volume's actual size in bytes: 0 until the volume is created, and less than PersistentVolume.Size
	// while the volume grows. DeviceSize is larger than Size while a CSI driver has grown the device, but not yet the
	// file system.
	Size       int64 `json:"size,omitempty"`
	DeviceSize int64 `json:"deviceSize,omitempty"`
	// Removed means that Delete was called. The row is removed when the volume has no claim and no attachment.
	Removed     bool               `json:"removed,omitempty"`
	Attachments []VolumeAttachment `json:"attachments,omitempty"` // of a CSI volume
	Provider    Provider           `json:"provider,omitempty"`    // of a CSI volume
	// Requested means that a CSI driver may have been asked to create the volume, which has no Handle yet.
	Requested bool `json:"requested,omitempty"`
}

// VolumeAttachment is a node's right to use a CSI volume. The attachment is stored before the driver is asked, and is
// removed after the driver has taken the volume back.
type VolumeAttachment struct {
	Node  string             `json:"node"`
	Since raftstore.Revision `json:"since"` // tells it from the node's earlier ones
	// NodeID is the driver's name for the node. The node sets NodeID to ask for the volume, and keeps InUse set while
	// the volume may be mounted.
	NodeID string `json:"nodeID,omitempty"`
	InUse  bool   `json:"inUse,omitempty"`
	// Attached means that the node may mount the volume, and Context is what the driver needs for that.
	Attached bool              `json:"attached,omitempty"`
	Context  map[string]string `json:"context,omitempty"`
	// Revocable means that the driver can be asked to take the volume from a node that is lost, or that the node has
	// had no access yet. CSIDriver.ForceDetach says when the volume is taken.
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

// Key returns the volume's name.
func (v PersistentVolume) Key() string { return v.Name }

// IsCSI reports whether a CSI driver provides the volume.
func (v PersistentVolume) IsCSI() bool { return v.Driver != "" && !isBuiltIn(v.Driver) }

// IsExternal reports whether programs outside this library attach, grow and delete the volume: the sidecars of a CSI
// driver, or the provisioner that has made the volume.
func (v PersistentVolume) IsExternal() bool {
	if v.Status.Provider != "" {
		return v.Status.Provider != SocketProvider
	}
	return v.Provisioner != "" && !isBuiltIn(v.Driver)
}

// OnlyNode returns the name of the only node that can reach the volume: Node, or the one host name that all terms of
// Nodes demand, as for Kubernetes' local volumes. OnlyNode returns "" for all other volumes.
func (v PersistentVolume) OnlyNode() string {
	if v.Node != "" {
		return v.Node
	}
	return findOnlyNode(v.Nodes)
}

// IsExclusive reports whether only one node at a time may have the volume attached.
func (v PersistentVolume) IsExclusive() bool {
	return v.Status.Modes != ReadOnlyMany && v.Status.Modes&ReadWriteMany == 0
}

// ForScheduler returns the volume as package scheduler sees it. An exclusive volume can be reached only from the node
// that it is attached to.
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
	if v.Other == otherBlockDevice {
		out.Modes = nil // so that it fits no claim, and draws no pod to its node
	}

	if v.Node != "" {
		out.Nodes = narrowTerms(out.Nodes, onNode(v.Node))
	}

	if v.IsCSI() {
		out.Driver = v.Driver
		out.Nodes = narrowTerms(out.Nodes, hasDriver(v.Driver))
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

// LabelCSIDriver, followed by a driver's name, is a label of the nodes that have that driver. Its value is
// [PluginProvider] if the driver has registered itself.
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

const (
	maxStorageRowBytes = 64 << 10
	uidLength          = 36
)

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
	if v.ClaimUID != "" && (v.Claim == "" || len(v.ClaimUID) != uidLength) {
		c.Addf("claimUID", "is %.80q; must be the UID of the claim", v.ClaimUID)
	}
	if v.Provisioner != "" {
		c.Check("provisioner", manifest.LabelKey(v.Provisioner))
	}
	if v.Node != "" {
		c.Check("node", manifest.LabelValue(v.Node))
	}

	c.checkNodeTerms("nodes", v.Nodes)
	c.checkVolumeSource(v)
	return c.Err()
}

func (v *validator) checkVolumeSource(pv PersistentVolume) {
	if pv.NFS != nil {
		v.checkPersistentNFS(pv)
		return
	}

	switch {
	case countTrue(pv.Path != "", pv.Driver != "", pv.Other != "") != 1:
		v.Add("", "must have one of path, driver, nfs and other")
	case pv.Path != "" && !path.IsAbs(pv.Path) && !filepath.IsAbs(pv.Path):
		v.Addf("path", "is %q; must be absolute", pv.Path)
	case pv.IsCSI():
		v.Check("driver", checkDriverName(pv.Driver))
	case pv.Driver != "":
		v.Check("handle", manifest.DNSSubdomain(pv.Handle))
		if pv.Node == "" { // the handle names a directory
			v.AddAs(manifest.Required, "node", "is required with this driver")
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
