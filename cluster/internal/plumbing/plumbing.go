// Package plumbing is how our own packages reach the calls of package workload that are not meant for users. The
// exported names are deprecated and frozen, while the functions here can follow the needs of their callers.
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
	return workload.NewPodDecoder() //nolint:staticcheck // deprecated for users
}

// ChangePodByManifest is [workload.ChangePodByManifest].
func ChangePodByManifest(p workload.Pod, before, after json.RawMessage) (workload.Pod, error) {
	return workload.ChangePodByManifest(p, before, after) //nolint:staticcheck // deprecated for users
}

// ParseManifest is [workload.ParseManifest].
func ParseManifest(data json.RawMessage) (*workload.ParsedManifest, error) {
	return workload.ParseManifest(data) //nolint:staticcheck // deprecated for users
}

// DeleteRevisionTx is [workload.DeleteRevisionTx].
func DeleteRevisionTx(tx *raftstore.Tx, owner, hash string) error {
	return workload.DeleteRevisionTx(tx, owner, hash) //nolint:staticcheck // deprecated for users
}

// WithoutSet is [workload.Pod.WithoutSet].
func WithoutSet(p *workload.Pod) workload.Pod {
	return p.WithoutSet() //nolint:staticcheck // deprecated for users
}

// AsWritten is [workload.Pod.AsWritten].
func AsWritten(p *workload.Pod) workload.Pod {
	return p.AsWritten() //nolint:staticcheck // deprecated for users
}

// HoldTx is [workload.Pods.HoldTx].
func HoldTx(pods *workload.Pods, tx *raftstore.Tx, key string, held bool) error {
	return pods.HoldTx(tx, key, held) //nolint:staticcheck // deprecated for users
}

// GrantResize is [workload.Pods.GrantResize].
func GrantResize(
	ctx context.Context, pods *workload.Pods, p *workload.Pod, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return pods.GrantResize(ctx, p, opts...) //nolint:staticcheck // deprecated for users
}

// DisruptTx is [workload.Pods.DisruptTx].
func DisruptTx(ctx context.Context, pods *workload.Pods, tx *raftstore.Tx, key, why string, grace time.Duration) error {
	return pods.DisruptTx(ctx, tx, key, why, grace) //nolint:staticcheck // deprecated for users
}

// ReplaceConditionsTx is [workload.Pods.ReplaceConditionsTx].
func ReplaceConditionsTx(pods *workload.Pods, tx *raftstore.Tx, key string, conditions []workload.PodCondition) error {
	return pods.ReplaceConditionsTx(tx, key, conditions) //nolint:staticcheck // deprecated for users
}

// ReleaseFromSetTx is [workload.Pods.ReleaseFromSetTx].
func ReleaseFromSetTx(pods *workload.Pods, tx *raftstore.Tx, key string) error {
	return pods.ReleaseFromSetTx(tx, key) //nolint:staticcheck // deprecated for users
}
