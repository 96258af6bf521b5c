package volume

import (
	"context"
	"fmt"
	"time"
)

// KeptPod describes the files that a node has of a pod with KeepFiles. The fields are those of the pod's status.
type KeptPod struct {
	Key       string    `json:"key"`
	Created   time.Time `json:"created"`
	Serial    uint64    `json:"serial"`
	Placement uint64    `json:"placement"`
	Device    int32     `json:"device,omitempty"`
}

// enterKeptPods tells a restored store of the kept files that it has not asked for yet. Its rows may lead to an older
// save, or to another node.
func (v *Volumes) enterKeptPods(ctx context.Context, l Ledger, s Survey) error {
	if !s.WantsPods {
		return nil
	}

	for _, p := range v.cfg.Pods.ListKeptForOthers(s.Cluster) {
		status := &p.Status
		found := KeptPod{p.Key(), status.Created, status.Serial, status.Placement, status.Device}
		if err := v.enterFinding(ctx, l, Finding{Kind: Kept, Pod: found}); err != nil {
			return fmt.Errorf("cluster: telling the store of the files of pod %s: %w", p.Key(), err)
		}
	}

	return nil
}
