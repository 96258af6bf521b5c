package mover

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// claimRows and volumeRows have no Admit, which would keep the status and the node. They serve only transactions.
var (
	claimRows  = schema.Unchecked[workload.Claim](nil, schema.Claims)
	volumeRows = schema.Unchecked[workload.PersistentVolume](nil, schema.Volumes)
)

// part is a claim of a transfer.
type part struct {
	volume.Place

	Created raftstore.Revision `json:"created"` // tells the claim from a later one of its name
	Usage   filetree.Usage     `json:"usage,omitzero"`
}

// need returns the room that a copy takes on a node's disk.
func (p part) need() filetree.Usage {
	if p.ImageSize > 0 {
		return filetree.Usage{Bytes: p.ImageSize}
	}
	return p.Usage
}

var errUnbound = errorOf(ErrNoData, "it has no storage yet, since no pod has used it")

func isBuiltIn(v workload.PersistentVolume) bool { return v.Driver != "" && !v.IsCSI() }

// locateTx returns where the data of a claim is, or why this package cannot work on it.
func locateTx(tx *raftstore.Tx, key string) (_ part, node string, _ error) {
	row, err := claimRows.GetTx(tx, key)
	if errors.Is(err, raftstore.ErrNotFound) {
		return part{}, "", errorOf(raftstore.ErrNotFound, "there is no such claim")
	}
	if err != nil {
		return part{}, "", err
	}

	kv, _ := tx.Get(schema.Claims + key) // it was read a moment ago
	p := part{Place: volume.Place{Claim: key}, Created: kv.Create}

	switch status := row.Value.Status; {
	case status.Deleting:
		return p, "", errorOf(raftstore.ErrConflict, "it is being deleted")
	case status.AlsoOn != "":
		return p, "", errorOf(raftstore.ErrConflict,
			"%v", schema.RivalDirectoriesError(key, status.Node, status.AlsoOn))
	case row.Value.Shared:
		return p, "", errorOf(errors.ErrUnsupported, "it is shared, so no node has its data")
	case status.Volume != "":
		return locateVolumeTx(tx, p, status.Volume)
	case status.Node == "":
		return p, "", errUnbound
	default:
		return p, status.Node, nil
	}
}

func locateVolumeTx(tx *raftstore.Tx, p part, name string) (_ part, node string, _ error) {
	row, err := volumeRows.GetTx(tx, name)
	if err != nil {
		return p, "", fmt.Errorf("reading its volume %s: %w", name, err)
	}

	v := row.Value
	if !isBuiltIn(v) {
		return p, "", errorOf(errors.ErrUnsupported, "its volume %s is a path of a machine, or belongs to a driver",
			name)
	}

	p.Volume, p.Handle = name, v.Handle
	if v.Driver == workload.LoopDriver {
		p.ImageSize = v.Size
	}

	return p, v.Node, nil
}

func (s server) locate(ctx context.Context, key string) (p part, node string, _ error) {
	if err := (volume.Place{Claim: key}).Validate(); err != nil {
		return p, "", err
	}

	var unfit error
	_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error {
		p, node, unfit = locateTx(tx, key)
		return nil
	})

	if err != nil {
		return p, "", fmt.Errorf("reading the claim: %w", err)
	}

	return p, node, unfit
}

// isOnTx reports whether the claim is still the same, is not being deleted, and has its data on a node.
func (p part) isOnTx(tx *raftstore.Tx, node string) bool {
	now, owner, err := locateTx(tx, p.Claim)
	return err == nil && owner == node && now.Created == p.Created && now.Volume == p.Volume
}

// updateStatusTx does nothing if the claim is gone.
func (p part) updateStatusTx(tx *raftstore.Tx, change func(*workload.ClaimStatus)) error {
	// A row has no revisions once the transaction has written it, which it does only after this check.
	kv, err := tx.Get(schema.Claims + p.Claim)
	if errors.Is(err, raftstore.ErrNotFound) || kv.Create != 0 && kv.Create != p.Created {
		return nil
	}

	return claimRows.UpdateTx(tx, p.Claim, func(c *workload.Claim) error {
		change(&c.Status)
		return nil
	})
}

// holdTx keeps further pods from the claims of a transfer.
func (r record) holdTx(tx *raftstore.Tx) error {
	message := "its data moves to node " + r.To
	if r.Kind == KindRestore {
		message = "its data is being restored"
	}

	return r.updateClaimsTx(tx, func(s *workload.ClaimStatus) {
		if s.HeldSince == 0 {
			s.HeldSince = tx.Revision()
		}
		s.Message, s.Adopted = message, false // or the target could contest it
	})
}

func (r record) releaseTx(tx *raftstore.Tx) error {
	return r.updateClaimsTx(tx, func(s *workload.ClaimStatus) { s.HeldSince, s.Message = 0, "" })
}

func (r record) updateClaimsTx(tx *raftstore.Tx, change func(*workload.ClaimStatus)) error {
	for _, p := range r.Parts {
		if err := p.updateStatusTx(tx, change); err != nil {
			return err
		}
	}
	return nil
}

// assignTx gives the claim to a node that has its data.
func (p part) assignTx(tx *raftstore.Tx, node string) error {
	if p.Volume == "" {
		// The node would set the directory aside if it started before it had read the row.
		tx.Delete(schema.AbandonedKey(node, p.Claim))
		return p.updateStatusTx(tx, func(s *workload.ClaimStatus) { s.Node, s.Provisioned, s.New = node, true, false })
	}

	return volumeRows.UpdateTx(tx, p.Volume, func(v *workload.PersistentVolume) error {
		v.Node, v.Status.Message = node, ""
		if v.Status.Size == 0 { // or a node that has lost the data would make it anew
			v.Status.Size = v.Size
		}
		return nil
	})
}
