package workload

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// claimHolders are the owners and finalizers that clients of Kubernetes' API have given a claim. The controllers obey
// them when they delete a claim. Claims.Delete does not.
type claimHolders struct {
	Owners     []claimOwner `json:"ownerReferences"`
	Finalizers []string     `json:"finalizers"`
	DeletedAt  string       `json:"deletionTimestamp"`
}

type claimOwner struct {
	UID        string `json:"uid"`
	Controller bool   `json:"controller"`
}

func readHoldersTx(tx *raftstore.Tx, key string) claimHolders {
	row, missing := tx.Get(claimPrefix + key) // an error of the store also fails the transaction
	kv, _ := tx.Get(schema.Sides + claimPrefix + key)

	var side struct {
		Metadata claimHolders `json:"metadata"`
	}
	isOfEarlierClaim := kv.Mod != 0 && kv.Mod < row.Create
	if missing != nil || isOfEarlierClaim || json.Unmarshal(kv.Value, &side) != nil {
		return claimHolders{}
	}

	return side.Metadata
}

func (h claimHolders) hasOwnerBesides(uid string) bool {
	return slices.ContainsFunc(h.Owners, func(o claimOwner) bool { return o.UID != uid })
}

func (h claimHolders) hasControllerBesides(uid string) bool {
	return slices.ContainsFunc(h.Owners, func(o claimOwner) bool { return o.Controller && o.UID != uid })
}

func (h claimHolders) hasFinalizers() bool {
	return slices.ContainsFunc(h.Finalizers, func(f string) bool { return f != schema.ClaimProtection })
}

// isFinalizing reports whether the claim is deleted as soon as its finalizers are gone.
func (h claimHolders) isFinalizing() bool { return h.DeletedAt != "" && h.hasFinalizers() }

// ownerUID returns the UID that the owner has in the API.
func (d dependent) ownerUID() string { return schema.UID(d.owner, d.created, "") }

// collectTx is for a claim whose Owner is gone. A claim with further owners is left to the API's garbage collector.
func (t *Claims) collectTx(tx *raftstore.Tx, key string) error {
	row, err := t.raw.GetTx(tx, key)
	c := row.Value
	if err != nil || c.Status.Deleting {
		return ignoreNotFound(err)
	}

	if !readHoldersTx(tx, key).hasOwnerBesides(cmp.Or(c.PodUID, c.asDependent().ownerUID())) {
		return t.deleteAfterFinalizersTx(tx, key)
	}

	c.Owner, c.OwnerCreated, c.PodUID = "", 0, ""
	return t.raw.PutTx(tx, key, c)
}

// scaleAwayTx is for the claim of an ordinal that a StatefulSet no longer has.
func (t *Claims) scaleAwayTx(tx *raftstore.Tx, key string, set dependent) error {
	if readHoldersTx(tx, key).hasOwnerBesides(set.ownerUID()) {
		return nil
	}
	return t.deleteAfterFinalizersTx(tx, key)
}

// deleteAfterFinalizersTx only marks a claim that has finalizers. The API deletes it when the last one is removed.
func (t *Claims) deleteAfterFinalizersTx(tx *raftstore.Tx, key string) error {
	row, _ := tx.Get(claimPrefix + key) // an error of the store also fails the transaction
	if readHoldersTx(tx, key).hasFinalizers() && schema.AwaitFinalizersTx(tx, row) {
		return nil
	}
	return t.DeleteTx(tx, key)
}
