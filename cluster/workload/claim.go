package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Claim is storage that survives the pods that use it (PersistentVolumeClaim). By default a claim is a directory on the
// node of its first pod. Later pods are placed on that node, and wait while the node is down. A claim is bound to a
// [PersistentVolume] instead, if a volume fits the claim or the claim's [StorageClass] creates a volume. Once a claim
// is bound, only Size and Owner can change.
type Claim struct {
	Namespace string `json:"namespace,omitempty"` // default: from the row's key
	Name      string `json:"name,omitempty"`      // default: from the row's key
	// Shared means that the application's Run attaches the storage on any node. The claim then has no directory, and
	// its pods may move. Shared cannot change.
	Shared bool `json:"shared,omitempty"`
	// Class names a [StorageClass], or is "local-directory", k3s's "local-path", [SizedClass] or [NoClass]. With any
	// other name the claim waits for that class, or for a volume of it. Default: the default class, which is
	// "local-directory" until a row has Default or that name.
	Class string `json:"class,omitempty"`
	// Size is the size of the storage in bytes. The size of a directory is not limited. Raising Size grows the volume,
	// if the claim's class is Expandable.
	Size int64 `json:"size,omitempty"`
	// Modes are the access modes that the claim's volume must have. A directory satisfies all modes, because all its
	// pods are on its node. Default: ReadWriteOnce.
	Modes AccessModes `json:"modes,omitempty"`
	// Volume names the only volume that the claim may be bound to. Selector, such as "tier=fast", selects the volume by
	// its labels. Default: any volume.
	Volume   string `json:"volume,omitempty"`
	Selector string `json:"selector,omitempty"`
	// Other names something that the claim asks for and the cluster cannot provide, such as "a data source". The pods
	// of such a claim wait.
	Other string `json:"other,omitempty"`
	// Source names what an external provisioner fills the volume from, such as a snapshot (dataSource). Other must be
	// "a data source" then, so that the claim waits if its class is not external. Default: the volume begins empty.
	Source DataSource `json:"source,omitzero"`
	// Owner and OwnerCreated are as in [Set].
	Owner        string             `json:"owner,omitempty"`
	OwnerCreated raftstore.Revision `json:"ownerCreated,omitempty"`
	// PodUID is set on the claim of an ephemeral volume, whose Owner is a pod. The claim is deleted when that pod has
	// another UID, as after a move.
	PodUID string `json:"podUID,omitempty"`

	// Status is written by the cluster. Put and Update leave Status unchanged.
	Status ClaimStatus `json:"status,omitzero"`
}

// DataSource names an object of Kubernetes' API.
type DataSource struct {
	Group     string `json:"group,omitempty"`     // default: the core group
	Kind      string `json:"kind"`                // required
	Namespace string `json:"namespace,omitempty"` // default: the claim's
	Name      string `json:"name"`                // required
}

const otherDataSource = "a data source"

// ClaimStatus is the observed state of a claim.
type ClaimStatus struct {
	Node     string `json:"node,omitempty"`     // that has the directory
	Deleting bool   `json:"deleting,omitempty"` // that node removes the directory once no pod uses it, and then the row
	// Provisioned means that the node has created the directory. If the directory is missing later, its data is lost,
	// and the claim's pods wait for the directory.
	Provisioned bool `json:"provisioned,omitempty"`
	// New means that the node has yet to create the directory. Without Node, New means that the claim gets its storage
	// wherever the scheduler that its pod names places that pod.
	New bool `json:"new,omitempty"`
	// Adopted means that the node has found the directory without a claim, as after a restore, and no pod has been
	// placed with the claim since.
	Adopted bool `json:"adopted,omitempty"`
	// AlsoOn names, separated by commas, the other nodes that have found a directory for an adopted claim. The claim's
	// pods wait while AlsoOn is not empty.
	AlsoOn string `json:"alsoOn,omitempty"`

	// Volume is the [PersistentVolume] that the claim is bound to. A bound claim has no directory, and no Node.
	Volume string `json:"volume,omitempty"`
	// Class is the class that the claim was bound with or, if that class has a row, is waiting in. Class is empty for a
	// directory that was adopted.
	Class string `json:"class,omitempty"`
	// Provisioner is the external provisioner that has been asked for the claim's volume. SelectedNode is the node that
	// the claim's storage is to be made for: see [Claims.SelectNodeTx].
	Provisioner  string `json:"provisioner,omitempty"`
	SelectedNode string `json:"selectedNode,omitempty"`
	// HeldSince is not 0 while package cluster/mover moves or replaces the claim's data. No further pod is placed with
	// the claim meanwhile. The value is the revision at which the hold began.
	HeldSince raftstore.Revision `json:"heldSince,omitempty"`
	// ReclaimPolicy is that of the claim's directory: see [Claims.SetReclaimPolicyTx]. The cluster sets it to
	// ReclaimRetain if it is empty and the claim's class has Retain.
	ReclaimPolicy ReclaimPolicy `json:"reclaimPolicy,omitempty"`
	// Message says why the claim cannot be bound, or why the claim is held.
	Message string `json:"message,omitempty"`
}

// stored: v0.2.0. A claim that was placed by that release or an earlier one has neither New nor Provisioned.
// stored: v0.3.0. Class is also empty for a directory that was placed by that release or an earlier one.

func (c Claim) isUnbound() bool { return !c.Shared && c.Status.Node == "" && c.Status.Volume == "" }

// Key returns namespace/name.
func (c Claim) Key() string { return c.Namespace + "/" + c.Name }

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (c Claim) Validate() error {
	v := newValidator("Claim", c.Key())
	v.Check("namespace", manifest.DNSLabel(c.Namespace))
	v.Check("name", checkClaimName(c.Name))
	v.checkOwner("owner", c.Owner)
	if c.PodUID != "" && !strings.HasPrefix(c.Owner, podPrefix+c.Namespace+"/") {
		v.Add("podUID", "needs an owner that is a pod of the claim's namespace")
	}
	if c.Size < 0 {
		v.Addf("size", "is %d; must not be negative", c.Size)
	}
	v.checkClaimChoice("", c)
	return v.Err()
}

func (v *validator) checkClaimChoice(prefix string, c Claim) {
	v.checkModes(prefix+"modes", c.Modes)
	if c.Volume != "" {
		v.Check(prefix+"volume", manifest.DNSSubdomain(c.Volume))
	}

	v.Check(prefix+"selector", checkClaimSelector(c.Selector))
	if len(c.Other) > 128 {
		v.Add(prefix+"other", "must have at most 128 bytes")
	}
	if c.Shared && c.Volume+c.Selector != "" {
		v.Add(prefix+"shared", "excludes volume and selector")
	}

	if c.Source != (DataSource{}) {
		v.Check(prefix+"source", checkDataSource(c.Source))
		if c.Other == "" {
			v.Addf(prefix+"other", "must be %q with a source", otherDataSource)
		}
	}
}

func checkDataSource(s DataSource) string {
	if s.Kind == "" || s.Name == "" || max(len(s.Group), len(s.Kind), len(s.Namespace), len(s.Name)) > 253 {
		return "must have a kind and a name, and at most 253 characters in each field"
	}
	return ""
}

func checkClaimSelector(text string) string {
	if len(text) > 4096 {
		return "must have at most 4096 bytes"
	}
	if _, err := clusterparts.ParseSelector(text); err != nil {
		return err.Error()
	}
	return ""
}

func checkClaimName(name string) string {
	if len(name) > 128 { // it names a directory
		return "must have at most 128 characters"
	}
	return manifest.DNSSubdomain(name)
}

func (v *validator) checkClaimTemplate(prefix string, c Claim, earlier []Claim) {
	v.Check(prefix+"name", manifest.DNSLabel(c.Name))
	if slices.ContainsFunc(earlier, func(other Claim) bool { return other.Name == c.Name }) {
		v.Addf(prefix+"name", "is %q again; must be unique", c.Name)
	}
	hasOwner := c.asDependent() != (dependent{}) || c.PodUID != ""
	if c.Size < 0 || c.Namespace != "" || hasOwner || c.Status != (ClaimStatus{}) {
		v.Add(prefix[:len(prefix)-1], "is a template; may have no namespace, owner or status, and no negative size")
	}
	v.checkClaimChoice(prefix, c)
}

// keepStoredClaims is for a row of Tables.Sets that is put again from a manifest. Its templates cannot change, and an
// earlier version has read less of them.
func keepStoredClaims(stored, s *Set) {
	readsMore := func(old, c Claim) bool {
		if old.Source == (DataSource{}) && c.Source != old.Source {
			c.Source = old.Source
			if old == c {
				return true
			}
		}
		return old == Claim{Name: c.Name, Class: old.Class, Size: c.Size} && (old.Class == c.Class || old.Class == "")
	}
	if stored != nil && s != nil && s.writtenHash() != "" && slices.EqualFunc(stored.Claims, s.Claims, readsMore) {
		s.Claims = stored.Claims
	}
}

// Claims is the table of claims, by namespace/name.
type Claims struct {
	*table.Table[Claim]
	store   table.Store
	raw     *table.Table[Claim] // without Admit
	volumes *PersistentVolumes
}

func (t *Claims) admit(tx *raftstore.Tx, key string, old, c *Claim) error {
	if c == nil {
		return nil
	}

	if err := validation.NameFromKey("Claim", key, &c.Namespace, &c.Name); err != nil {
		return err
	}

	// The API shows that name for the claim's directory. It asks for a volume only once the directory has become one.
	if c.Volume == schema.DirectoryVolume(key) && (old != nil && old.Status.Node != "" || !hasDirectoryRowTx(tx, key)) {
		c.Volume = ""
	}

	c.Status = (ClaimStatus{})
	if old != nil {
		c.Status = old.Status
		if c.Status.Deleting {
			return fmt.Errorf("workload: claim %s is being deleted: %w", key, raftstore.ErrConflict)
		}
		if c.Shared != old.Shared {
			return fieldError("Claim", key, "shared", "cannot change")
		}

		if c.isUnbound() && c.Class != old.Class { // the promise was for the former class
			c.Status.New = false
		}

		v := newValidator("Claim", key)
		v.checkNewOwner(tx, old.asDependent(), c.asDependent())
		v.checkBoundClaim(old, c)
		if len(v.Faults) > 0 {
			return v.Err()
		}
	}

	switch err := c.Validate(); {
	case err != nil:
		return err
	case c.isUnbound():
		c.Status = waitingStatusTx(tx, *c)
	case c.Status.Volume != "" && c.Size != old.Size:
		return t.volumes.resizeTx(tx, old, c)
	}

	return nil
}

// checkBoundClaim refuses to ask for other storage than the claim has. A directory of an earlier version, which did not
// read these fields, takes any; and all directories take another class.
func (v *validator) checkBoundClaim(old, c *Claim) {
	refuseIf := func(changed bool, path string) {
		if changed && !c.isUnbound() && c.Status.Class != "" {
			v.Add(path, "cannot change once the claim is bound")
		}
	}

	refuseIf(c.Volume != old.Volume && c.Volume != c.Status.Volume, "volume")
	refuseIf(c.Selector != old.Selector, "selector")
	refuseIf(c.Other != old.Other, "other")
	refuseIf(c.Source != old.Source, "source")
	refuseIf(c.Status.Volume != "" && c.Class != old.Class && c.Class != c.Status.Class, "class")
	refuseIf(c.Status.Volume != "" && c.Modes.orDefault() != old.Modes.orDefault(), "modes")
}

// Delete deletes a claim with its data. The data stays if the claim has a volume without DeleteWithClaim, or a
// directory with [ReclaimRetain]. The claim's row stays until no pod uses the claim, and until the claim's node has
// removed the directory. Deleting a missing claim is not an error. The only option allowed is raftstore.If.
func (t *Claims) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.DeleteTx(tx, key) }, opts...)
}

// DeleteTx is Delete in a transaction.
func (t *Claims) DeleteTx(tx *raftstore.Tx, key string) error {
	row, err := t.raw.GetTx(tx, key)
	if err != nil || row.Value.Status.Node == "" && row.Value.Status.Volume == "" {
		return t.removeRowTx(tx, key)
	}

	return t.raw.UpdateTx(tx, key, func(c *Claim) error {
		c.Status.Deleting = true
		return t.retainDirectoryTx(tx, c)
	})
}

func (t *Claims) removeRowTx(tx *raftstore.Tx, key string) error {
	tx.Delete(schema.ObjectKey(claimPrefix + key))
	return t.raw.DeleteTx(tx, key)
}

// Release removes the row of a claim that is being deleted. The claim's node calls Release when the data is gone. The
// leader calls Release when that node is gone.
func (t *Claims) Release(
	ctx context.Context, key, node string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := t.raw.GetTx(tx, key)
		if err != nil || node == "" || row.Value.Status.Node != node || !row.Value.Status.Deleting {
			return ignoreNotFound(err)
		}
		return t.removeRowTx(tx, key)
	}, opts...)
}

// BindTx ties a claim, or its volume, to a node, as the placement of one of the claim's pods does. BindTx fails if the
// claim is missing, is being deleted, is held, is on another node, or can get no storage on the node.
func (t *Claims) BindTx(tx *raftstore.Tx, key, node string) error {
	if _, err := tx.Get(claimPrefix + key); errors.Is(err, raftstore.ErrNotFound) {
		return schema.MissingClaimError(key)
	}

	return t.raw.UpdateTx(tx, key, func(c *Claim) error {
		switch {
		case c.Status.Deleting || readHoldersTx(tx, key).isFinalizing():
			return fmt.Errorf("workload: claim %s is being deleted", key)
		case c.Status.AlsoOn != "":
			return schema.RivalDirectoriesError(key, c.Status.Node, c.Status.AlsoOn)
		case c.Status.HeldSince != 0:
			return schema.UnboundClaimError(key, c.Status.Message)
		case c.Shared || c.Status.Node == node:
			c.Status.Adopted = false
		case c.Status.Node != "":
			return fmt.Errorf("workload: claim %s is on %s", key, c.Status.Node)
		case c.Status.Volume == "":
			if err := t.volumes.bindTx(tx, c, node, false); err != nil {
				return err
			}
			if c.isUnbound() {
				return schema.UnboundClaimError(key, c.Status.Message)
			}
		}

		if c.Status.Volume != "" {
			return t.volumes.placeTx(tx, c.Status.Volume, key, node)
		}

		return nil
	})
}
