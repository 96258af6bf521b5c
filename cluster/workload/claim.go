package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Claim is storage that outlives the pods that use it (PersistentVolumeClaim). By default it is a directory on the node of
// its first pod, and later pods are placed on that node: they wait while it is down.
type Claim struct {
	Namespace string `json:"namespace,omitempty"` // default: from the row's key
	Name      string `json:"name,omitempty"`      // default: from the row's key
	// Shared means that the application's Run attaches the storage on any node. There is no directory, and the pods may
	// move. It cannot change.
	Shared bool `json:"shared,omitempty"`
	// Class and Size, in bytes, are for such a Run. The size of a directory is not limited.
	Class string `json:"class,omitempty"`
	Size  int64  `json:"size,omitempty"`
	// Owner and OwnerCreated are as in [Set].
	Owner        string             `json:"owner,omitempty"`
	OwnerCreated raftstore.Revision `json:"ownerCreated,omitempty"`

	// Status is written by the cluster. Put and Update keep it as it is.
	Status ClaimStatus `json:"status,omitzero"`
}

// ClaimStatus is what has become of a claim.
type ClaimStatus struct {
	Node     string `json:"node,omitempty"`     // that has the directory
	Deleting bool   `json:"deleting,omitempty"` // that node removes the directory once no pod uses it, and then the row
	// Provisioned means that the node has made the directory. If that is missing later, its data is lost, and pods wait for it.
	Provisioned bool `json:"provisioned,omitempty"`
	// New means that the node has yet to make the directory. A claim that an earlier version has placed has neither this nor Provisioned.
	New bool `json:"new,omitempty"`
	// Adopted means that the node has found the directory without a claim, as after a restore, and no pod has been placed with it since.
	Adopted bool `json:"adopted,omitempty"`
	// AlsoOn names, separated by commas, the other nodes that have found a directory for an adopted claim. Its pods wait while there are any.
	AlsoOn string `json:"alsoOn,omitempty"`
}

// Key is namespace/name.
func (c Claim) Key() string { return c.Namespace + "/" + c.Name }

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (c Claim) Validate() error {
	v := newValidator("Claim", c.Key())
	v.Check("namespace", manifest.DNSLabel(c.Namespace))
	v.Check("name", checkClaimName(c.Name))
	v.checkOwner("owner", c.Owner)
	if c.Size < 0 {
		v.Addf("size", "is %d; must not be negative", c.Size)
	}
	return v.Err()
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
	if c.Size < 0 || c != (Claim{Name: c.Name, Shared: c.Shared, Class: c.Class, Size: c.Size}) {
		v.Add(prefix[:len(prefix)-1], "is a template; may have only name, shared, class, and a size that is not negative")
	}
}

// Claims is the table of claims, by namespace/name.
type Claims struct {
	*table.Table[Claim]
	store table.Store
	raw   *table.Table[Claim] // without Admit
}

func admitClaim(tx *raftstore.Tx, key string, old, c *Claim) error {
	if c == nil {
		return nil
	}
	if err := validation.NameFromKey("Claim", key, &c.Namespace, &c.Name); err != nil {
		return err
	}
	if c.Status = (ClaimStatus{}); old != nil {
		if c.Status = old.Status; c.Status.Deleting {
			return fmt.Errorf("workload: claim %s is being deleted: %w", key, raftstore.ErrConflict)
		}
		if c.Shared != old.Shared {
			return fieldError("Claim", key, "shared", "cannot change")
		}
		v := newValidator("Claim", key)
		if v.checkNewOwner(tx, old.asDependent(), c.asDependent()); len(v.Faults) > 0 {
			return v.Err()
		}
	}
	return c.Validate()
}

// Delete deletes a claim with its data. If it has a directory, the row stays until no pod uses it and its node has removed it.
// A missing claim is no error. Of the options only raftstore.If is allowed.
func (t *Claims) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.DeleteTx(tx, key) }, opts...)
}

// DeleteTx is Delete in a transaction.
func (t *Claims) DeleteTx(tx *raftstore.Tx, key string) error {
	row, err := t.raw.GetTx(tx, key)
	if err != nil || row.Value.Status.Node == "" {
		return t.removeRowTx(tx, key)
	}
	return t.raw.UpdateTx(tx, key, func(c *Claim) error { c.Status.Deleting = true; return nil })
}

func (t *Claims) removeRowTx(tx *raftstore.Tx, key string) error {
	tx.Delete(schema.ObjectKey(claimPrefix + key))
	return t.raw.DeleteTx(tx, key)
}

// Release removes the row of a claim that is being deleted. The claim's node calls it when the data is gone, and the leader when
// that node is.
func (t *Claims) Release(ctx context.Context, key, node string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := t.raw.GetTx(tx, key)
		if err != nil || row.Value.Status.Node != node || !row.Value.Status.Deleting {
			return ignoreNotFound(err)
		}
		return t.removeRowTx(tx, key)
	}, opts...)
}

// bindTx ties a claim to the node that one of its pods is being placed on.
func (t *Claims) bindTx(tx *raftstore.Tx, key, node string) error {
	if _, err := tx.Get(claimPrefix + key); errors.Is(err, raftstore.ErrNotFound) {
		return schema.MissingClaimError(key)
	}
	return t.raw.UpdateTx(tx, key, func(c *Claim) error {
		switch {
		case c.Status.Deleting:
			return fmt.Errorf("workload: claim %s is being deleted", key)
		case c.Status.AlsoOn != "":
			return schema.RivalDirectoriesError(key, c.Status.Node, c.Status.AlsoOn)
		case c.Shared || c.Status.Node == node:
			c.Status.Adopted = false
		case c.Status.Node != "":
			return fmt.Errorf("workload: claim %s is on %s", key, c.Status.Node)
		default:
			c.Status.Node, c.Status.New = node, true
		}
		return nil
	})
}
