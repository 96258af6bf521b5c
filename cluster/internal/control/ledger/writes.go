package ledger

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Limits on what a worker writes, in bytes.
const (
	maxMessage = 1200 // 300 characters
	maxNodeID  = 256  // as CSI has it
	maxGrowth  = 8 << 10
)

// Write is one operation of a worker's transaction.
type Write struct {
	Op raftstore.Op
	In *raftstore.Txn // the innermost one
	// UsesClaim reports whether a pod that is placed on the worker names a claim.
	UsesClaim func(key string) bool
}

var errNotOwn = errors.New("a worker changes only what it reports of its own claims and volumes")

// CheckWrite returns nil if the node, as a worker, may put or delete a claim, a volume or the manifest of one. The
// write must depend on the revision of the row, so that it replaces the one that was checked.
func (l Ledger) CheckWrite(ctx context.Context, w Write) error {
	if err := l.judgeWrite(ctx, w); err != nil {
		return fmt.Errorf("%s may not write %.200q: %w", l.Node, w.Op.Key, err)
	}
	return nil
}

func (l Ledger) judgeWrite(ctx context.Context, w Write) error {
	if len(w.In.Else) > 0 || w.Op.Kind != raftstore.PutKey && w.Op.Kind != raftstore.DeleteKey {
		// Else runs without the conditions.
		return errNotOwn
	}

	key, isManifest := strings.CutPrefix(w.Op.Key, schema.Objects)
	isClaim, isDeletion := strings.HasPrefix(key, schema.Claims), w.Op.Kind == raftstore.DeleteKey
	if !isClaim && !strings.HasPrefix(key, schema.Volumes) || isManifest && !isDeletion || w.Op.Lease != 0 ||
		w.Op.Keep || w.Op.TTL != 0 || w.Op.KeepTTL || w.Op.NoTTL {
		return errNotOwn
	}

	old, isDoomed, err := l.readReplaced(ctx, key, w.In.If)
	switch {
	case err != nil || isDoomed: // the worker gets its conflict, and tries again
		return err
	case isClaim:
		return compareRows(old, w.Op, l.mayReleaseClaim, l.takeClaimReport)
	}

	return compareRows(old, w.Op, l.mayReleaseVolume,
		func(v *workload.PersistentVolume, asked workload.PersistentVolume) bool {
			return l.takeVolumeReport(v, asked.Status, w.UsesClaim)
		})
}

// readReplaced returns the only value of a key under which the conditions hold, or that they never will again.
func (l Ledger) readReplaced(
	ctx context.Context, key string, conds []raftstore.Cond,
) (value []byte, isDoomed bool, err error) {
	i := slices.IndexFunc(conds, func(c raftstore.Cond) bool {
		return c.Key == key && c.Field == raftstore.Mod && c.Is == raftstore.Equal && c.Number != 0
	})

	if i < 0 {
		return nil, false, errors.New("the write does not depend on the revision of the row")
	}

	page, err := l.Store.Query(ctx, raftstore.Query{Range: raftstore.Range{From: key, To: key + "\x00"}})
	switch {
	case err != nil:
		return nil, false, err
	case conds[i].Number > page.Revision:
		return nil, false, errors.New("the write depends on a revision that is yet to come")
	case len(page.KVs) == 0 || page.KVs[0].Mod != conds[i].Number:
		return nil, true, nil
	}

	return page.KVs[0].Value, false, nil
}

// compareRows lets take copy into the old row what the worker may change. The rows must then be the same, so that a
// field which is added later is closed to workers.
func compareRows[T any](old []byte, op raftstore.Op, mayRelease func(T) bool, take func(row *T, asked T) bool) error {
	var row, asked T
	if json.Unmarshal(old, &row) != nil {
		return errNotOwn
	}

	if op.Kind == raftstore.DeleteKey {
		if !mayRelease(row) {
			return errNotOwn
		}
		return nil
	}

	known := encodeRow(row)
	if len(op.Value) > len(old)+maxGrowth || json.Unmarshal(op.Value, &asked) != nil || !take(&row, asked) {
		return errNotOwn
	}

	allowed := encodeRow(row)
	if bytes.Equal(old, known) && bytes.Equal(op.Value, allowed) {
		return nil
	}

	// A worker keeps the members that its release does not know, and its table then sorts all members.
	if bytes.Equal(old, known) && bytes.Equal(op.Value, sortMembers(allowed)) {
		return nil
	}

	// A later version has written members that this one drops. They stay as they are.
	if bytes.Equal(old, known) || !bytes.Equal(encodeRow(asked), allowed) ||
		!slices.Equal(listUnknown(old, known), listUnknown(op.Value, allowed)) ||
		len(op.Value)-len(allowed) > len(old)-len(known) {
		return errNotOwn
	}

	return nil
}

func encodeRow(row any) []byte {
	text, _ := json.Marshal(row) // it was decoded from JSON
	return text
}

func sortMembers(row []byte) []byte {
	var tree any
	d := json.NewDecoder(bytes.NewReader(row))
	d.UseNumber()
	_ = d.Decode(&tree) // it was just encoded
	return encodeRow(tree)
}

// listUnknown returns the paths and values of the members that stored has and known lacks, sorted.
func listUnknown(stored, known []byte) (members []string) {
	var walk func(path string, stored, known any)
	walk = func(path string, stored, known any) {
		object, _ := stored.(map[string]any)
		knownObject, _ := known.(map[string]any)
		for name, value := range object {
			if other, isKnown := knownObject[name]; isKnown {
				walk(path+"."+name, value, other)
			} else {
				members = append(members, fmt.Sprintf("%s.%q=%s", path, name, encodeRow(value)))
			}
		}

		list, _ := stored.([]any)
		knownList, _ := known.([]any)
		for i := range min(len(list), len(knownList)) {
			walk(fmt.Sprint(path, ".", i), list[i], knownList[i])
		}
	}

	var trees [2]any
	_, _ = json.Unmarshal(stored, &trees[0]), json.Unmarshal(known, &trees[1]) // both were decoded before
	walk("", trees[0], trees[1])
	slices.Sort(members)
	return members
}

func (l Ledger) mayReleaseClaim(c workload.Claim) bool {
	return c.Status.Node == l.Node && c.Status.Deleting
}

func (l Ledger) takeClaimReport(c *workload.Claim, _ workload.Claim) bool {
	c.Status.Provisioned, c.Status.New = true, false
	return c.Status.Node == l.Node
}

func (l Ledger) stores(v workload.PersistentVolume) bool {
	return v.Driver != "" && !v.IsCSI() && v.Node == l.Node
}

func (l Ledger) mayReleaseVolume(v workload.PersistentVolume) bool {
	return l.stores(v) && v.Status.Phase == workload.VolumeDeleting
}

func (l Ledger) takeVolumeReport(
	v *workload.PersistentVolume, asked workload.VolumeStatus, usesClaim func(string) bool,
) bool {
	s := &v.Status
	if len(asked.Message) <= maxMessage {
		s.Message = asked.Message
	}

	if l.stores(*v) {
		s.Size = min(max(asked.Size, 0), 1<<60)
		return true
	}

	own, wanted := s.Attachment(l.Node), asked.Attachment(l.Node)
	if !v.IsCSI() || wanted == nil {
		return false
	}

	if own == nil { // its pod was placed while its last attachment ended
		if s.Phase != workload.VolumeBound || v.IsExclusive() && len(s.Attachments) > 0 || !usesClaim(s.Claim) {
			return false
		}
		s.Attachments = append(s.Attachments, workload.VolumeAttachment{Node: l.Node, Since: wanted.Since})
		own = s.Attachment(l.Node)
	}

	if own.Attached && s.DeviceSize > 0 && asked.DeviceSize == 0 { // it has grown the file system
		s.Size, s.DeviceSize = s.DeviceSize, 0
	}

	switch {
	case !wanted.InUse:
		own.InUse = false
	case !own.Detaching && s.Phase == workload.VolumeBound: // as PersistentVolumes.Attach
		if own.NodeID == "" && l.mayUseNodeID(*s, wanted.NodeID) {
			own.NodeID = wanted.NodeID
		}
		own.InUse, own.Revocable = true, own.Revocable || !own.Attached && !own.InUse
	}

	return true
}

// mayUseNodeID keeps a worker from having a volume detached from another node that has it.
func (l Ledger) mayUseNodeID(s workload.VolumeStatus, id string) bool {
	return len(id) <= maxNodeID && !slices.ContainsFunc(s.Attachments, func(a workload.VolumeAttachment) bool {
		return a.Node != l.Node && a.NodeID == id
	})
}
