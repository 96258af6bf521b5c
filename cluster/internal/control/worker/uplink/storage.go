package uplink

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
)

// Ledger is the volume.Ledger of a worker.
type Ledger struct{ Uplink *Uplink }

// Survey is that of volume.Ledger.
func (l Ledger) Survey(ctx context.Context) (volume.Survey, error) {
	return Call(ctx, l.Uplink, workerapi.SurveyStorage, workerapi.None{})
}

// Enter is that of volume.Ledger.
func (l Ledger) Enter(ctx context.Context, f volume.Finding) ([]volume.Warning, error) {
	return Call(ctx, l.Uplink, workerapi.EnterFinding, f)
}
