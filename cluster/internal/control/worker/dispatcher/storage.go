package dispatcher

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/control/ledger"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *session) storageLedger() ledger.Ledger {
	return ledger.Ledger{Store: s.cfg.Store, Node: s.worker}
}

// checkStorageWrite returns nil for an operation of t on one key that a worker's claims and volumes need.
func (s *session) checkStorageWrite(ctx context.Context, t *raftstore.Txn, op raftstore.Op) error {
	return s.storageLedger().CheckWrite(ctx, ledger.Write{Op: op, In: t, UsesClaim: func(key string) bool {
		x, err := s.awaitIndex(ctx, s.cfg.Store.Revision())
		return err == nil && x.UsesClaim(s.worker, key)
	}})
}

func (s *session) surveyStorage(ctx context.Context, _ workerapi.None) (volume.Survey, error) {
	return s.storageLedger().Survey(ctx)
}

func (s *session) enterFinding(ctx context.Context, f volume.Finding) ([]volume.Warning, error) {
	if err := s.budget.takeTokens(ctx, min(len(f.Keys), volume.MaxKeys)); err != nil {
		return nil, err
	}
	return s.storageLedger().Enter(ctx, f)
}
