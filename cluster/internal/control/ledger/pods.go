package ledger

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// mayReportPodsTx also admits a worker that the store has never seen join. That one is newer than the backup, and so
// has just needed a new token. It has a row without a status if that token, or an operator, has given it labels.
func (l Ledger) mayReportPodsTx(tx *raftstore.Tx) bool {
	row, err := schema.Unchecked[state.NodeInfo](l.Store, schema.Nodes).GetTx(tx, l.Node)
	isNew := errors.Is(err, raftstore.ErrNotFound) || err == nil && row.Value.Status.State == ""
	return l.IsTrusted || isNew || l.isRowFromBackupTx(tx)
}

// adoptFiles puts a pod on the node, if the node's files are newer than those that the restored row leads to. The node
// sets any other files aside.
func (l Ledger) adoptFiles(ctx context.Context, found volume.KeptPod) ([]volume.Warning, error) {
	rows := schema.Unchecked[workload.Pod](l.Store, schema.Pods)

	var warnings []volume.Warning
	_, err := l.Store.Update(ctx, func(tx *raftstore.Tx) error {
		warnings = nil
		row, err := rows.GetTx(tx, found.Key)
		if err != nil || !l.mayReportPodsTx(tx) || !l.hasNewerFiles(&row.Value, found) {
			return ignoreUnreadable(err)
		}

		p := row.Value
		l.endOnFiles(&p, found, tx.Revision())
		warnings = []volume.Warning{{What: volume.FilesAdopted}}

		fence := p.PlacementFence()
		tx.Put(fence.Key, fence.Bytes)
		return rows.PutTx(tx, found.Key, p)
	})
	if err != nil {
		return nil, fmt.Errorf("giving pod %s its newer files: %w", found.Key, err)
	}

	return warnings, nil
}

func (l Ledger) hasNewerFiles(p *workload.Pod, found volume.KeptPod) bool {
	s := &p.Status
	if s.Restored == 0 || s.Stop == workload.Delete || !s.Created.Equal(found.Created) {
		return false
	}

	isKnown := p.HasFilesOnNode() && s.Node == l.Node && s.Serial == found.Serial
	return !isKnown && found.Placement >= s.Restored
}

// endOnFiles does not let the pod run on, since the store has given its addresses and its room to others. The Serial is
// the node's, which knows the files by it.
func (l Ledger) endOnFiles(p *workload.Pod, found volume.KeptPod, placement raftstore.Revision) {
	const why = "it was stopped by a restore of the cluster"
	before, now := p.Status, time.Now().UTC()

	p.Debug = nil
	p.Status = workload.PodStatus{
		Created:   before.Created,
		Held:      before.Held,
		Resize:    before.Resize,
		Written:   before.Written,
		Taken:     before.Taken,
		Serial:    found.Serial,
		Device:    found.Device,
		Restored:  found.Placement,
		Node:      l.Node,
		Placement: placement,
		Restarts:  before.Restarts + 1,
		Phase:     workload.Failed,
		Exit:      &workload.Exit{Code: 137, Reason: "Terminated", Cause: cause.Evicted, Message: why, Time: now},
	}

	if p.CanBeSaved() { // a saved pod has no expiry, and would otherwise take up the node for ever
		s := &p.Status
		p.Expires = time.Time{}
		s.Stop, s.Stopping = workload.Save, now.Truncate(time.Second)
		s.Cause, s.Message = cause.Saving, "it is being saved, since its files are newer than the restored backup"
	}
}
