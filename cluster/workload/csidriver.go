package workload

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// CSIDriver says how the cluster treats the volumes of a CSI driver. ForceDetach applies to any driver, and the other
// fields to one that has registered itself. A driver needs no row; it is then treated as the zero value says.
type CSIDriver struct {
	Name string `json:"name,omitempty"` // default: the row's key
	// SkipAttach lets a node mount a volume without a VolumeAttachment (attachRequired: false).
	SkipAttach bool `json:"skipAttach,omitempty"`
	// PodInfo gives the driver the name, namespace, UID and service account of each pod (podInfoOnMount).
	PodInfo bool `json:"podInfo,omitempty"`
	// FSGroupPolicy says whose files are given to a pod's Security.FSGroup: "File" means those of all volumes, and
	// "None" those of none. Default: those of the volumes for one node that have an FSType.
	FSGroupPolicy string `json:"fsGroupPolicy,omitempty"`
	// Inline allows each [InlineVolume] of the driver (the lifecycle mode Ephemeral). OnlyInline also refuses the
	// driver's persistent volumes.
	Inline     bool `json:"inline,omitempty"`
	OnlyInline bool `json:"onlyInline,omitempty"`
	// Tokens are tokens of the pod's service account that the driver gets with each mount; at most 16. They are in the
	// volume's context, or among the secrets with TokensInSecrets.
	Tokens          []DriverToken `json:"tokens,omitempty"`
	TokensInSecrets bool          `json:"tokensInSecrets,omitempty"`
	// Republish repeats the driver's NodePublishVolume each minute, with new tokens (requiresRepublish).
	Republish bool `json:"republish,omitempty"`

	// ForceDetach says when a volume is detached from a Lost node, which may still write to the volume. "Immediate"
	// means as soon as no pod there needs the volume, and is safe only if the driver fences: its
	// ControllerUnpublishVolume must end the node's access. "Never" waits until the node is back, is forgotten or has
	// [TaintOutOfService], as the volumes of a driver that does not attach always do. Default: after 6 min.
	ForceDetach string `json:"forceDetach,omitempty"`

	// FromAPI means that an API server has copied the row from a CSIDriver object, and deletes the row with the object.
	FromAPI bool `json:"fromAPI,omitempty"`
}

// DriverToken is an element of CSIDriver.Tokens.
type DriverToken struct {
	Audience string        `json:"audience,omitempty"` // default: the API
	Lifetime time.Duration `json:"lifetime,omitempty"` // from 10 min; default 1 h
}

const maxDriverTokens = 16

// Key returns the driver's name.
func (d CSIDriver) Key() string { return d.Name }

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (d CSIDriver) Validate() error {
	v := newValidator("CSIDriver", d.Name)
	v.checkSize("", d, maxStorageRowBytes)
	if len(v.Faults) > 0 {
		return v.Err()
	}

	v.Check("name", checkDriverName(d.Name))
	checkOneOf(v, "fsGroupPolicy", d.FSGroupPolicy, "File", "None")
	checkOneOf(v, "forceDetach", d.ForceDetach, detachImmediately, detachNever)
	if d.OnlyInline && !d.Inline {
		v.Add("onlyInline", "needs inline")
	}

	if len(d.Tokens) > maxDriverTokens {
		v.Addf("tokens", "has %d elements; must have at most %d", len(d.Tokens), maxDriverTokens)
		return v.Err()
	}

	for i, t := range d.Tokens {
		at := fmt.Sprintf("tokens[%d].", i)
		if t.Lifetime != 0 && t.Lifetime < 10*time.Minute {
			v.Addf(at+"lifetime", "is %v; must be at least 10m", t.Lifetime)
		}
		if slices.ContainsFunc(d.Tokens[:i], func(other DriverToken) bool { return other.Audience == t.Audience }) {
			v.Addf(at+"audience", "is %.80q again; must be unique", t.Audience)
		}
	}

	return v.Err()
}

// CSIDrivers returns the table of CSI drivers in a store, by name, and does no I/O. A worker's share has the rows of
// the drivers that its pods use.
//
//go:noinline
func CSIDrivers(store table.Store) *table.Table[CSIDriver] {
	t := table.NewOn[CSIDriver](store, schema.CSIDrivers)
	t.Admit = func(_ *raftstore.Tx, key string, _, d *CSIDriver) error {
		if d == nil {
			return nil
		}
		return validation.NameFromKey("CSIDriver", key, nil, &d.Name)
	}

	return t
}

// InlineVolume is a volume that a CSI driver makes when a pod starts, and removes when the pod leaves its node. The
// pod waits unless the driver has registered itself, and its [CSIDriver] has Inline.
type InlineVolume struct {
	Driver string `json:"driver"` // required
	// Attributes, FSType and ReadOnly are passed to the driver, and so is the content of the Secret with that name in
	// the pod's namespace.
	Attributes map[string]string `json:"attributes,omitempty"`
	FSType     string            `json:"fsType,omitempty"`
	ReadOnly   bool              `json:"readOnly,omitempty"`
	Secret     string            `json:"secret,omitempty"`
}

func (v *validator) checkInlineVolume(prefix string, volume Volume) {
	if volume.CSI == nil {
		return
	}

	if volume.Other != "csi" {
		v.Addf(prefix+"other", `is %.80q; must be "csi" with csi`, volume.Other)
	}

	v.Check(prefix+"csi.driver", checkDriverName(volume.CSI.Driver))
	if volume.CSI.Secret != "" {
		v.Check(prefix+"csi.secret", manifest.DNSSubdomain(volume.CSI.Secret))
	}
}

// readInlineVolume follows the reading of Other.
func (r volumeReader) readInlineVolume(volume jsonObject) {
	var inline InlineVolume
	read := func(o jsonObject) {
		source := o.takeObject("csi")
		source.requireFields("driver")
		inline = InlineVolume{
			Driver:     source.takeString("driver"),
			Attributes: source.takeStringMap("volumeAttributes"),
			FSType:     source.takeString("fsType"),
			ReadOnly:   source.takeBool("readOnly"),
			Secret:     source.takeObject("nodePublishSecretRef").takeString("name"),
		}

		if inline.Driver != "" {
			o.r.Check(source.pathOf("driver"), checkDriverName(inline.Driver))
		}
		if inline.Secret != "" {
			o.r.Check(source.pathOf("nodePublishSecretRef")+".name", manifest.DNSSubdomain(inline.Secret))
		}
	}

	if r.into.Other == "csi" && volume.readLearntFields(read, "csi") && inline.Driver != "" {
		r.into.CSI = &inline
	}
}

func (v *InlineVolume) export() sparse {
	return sparse{
		"driver":               v.Driver,
		"volumeAttributes":     v.Attributes,
		"fsType":               v.FSType,
		"readOnly":             v.ReadOnly,
		"nodePublishSecretRef": sparse{"name": v.Secret},
	}
}
