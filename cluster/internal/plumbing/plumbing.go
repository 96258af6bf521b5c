// Package plumbing is imported only by the released module of the API server.
//
// compat: v0.5.0
package plumbing

import (
	"context"
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// NewPodDecoder is [workload.NewPodDecoder].
func NewPodDecoder() func(row []byte) (*workload.Pod, error) {
	return workload.NewPodDecoder()
}

// ChangePodByManifest is [workload.ChangePodByManifest].
func ChangePodByManifest(p workload.Pod, before, after json.RawMessage) (workload.Pod, error) {
	return workload.ChangePodByManifest(p, before, after)
}

// DeleteRevisionTx is [workload.DeleteRevisionTx].
func DeleteRevisionTx(tx *raftstore.Tx, owner, hash string) error {
	return workload.DeleteRevisionTx(tx, owner, hash)
}

// WithoutSet is [workload.Pod.WithoutSet].
func WithoutSet(p *workload.Pod) workload.Pod {
	return p.WithoutSet()
}

// AsWritten is [workload.Pod.AsWritten].
func AsWritten(p *workload.Pod) workload.Pod {
	return p.AsWritten()
}

// HoldTx is [workload.Pods.HoldTx].
func HoldTx(pods *workload.Pods, tx *raftstore.Tx, key string, held bool) error {
	return pods.HoldTx(tx, key, held)
}

// DisruptTx is [workload.Pods.DisruptTx].
func DisruptTx(ctx context.Context, pods *workload.Pods, tx *raftstore.Tx, key, why string, grace time.Duration) error {
	return pods.DisruptTx(ctx, tx, key, why, grace)
}

// ReplaceConditionsTx is [workload.Pods.ReplaceConditionsTx].
func ReplaceConditionsTx(pods *workload.Pods, tx *raftstore.Tx, key string, conditions []workload.PodCondition) error {
	return pods.ReplaceConditionsTx(tx, key, conditions)
}

// ReleaseFromSetTx is [workload.Pods.ReleaseFromSetTx].
func ReleaseFromSetTx(pods *workload.Pods, tx *raftstore.Tx, key string) error {
	return pods.ReleaseFromSetTx(tx, key)
}
