package workerapi

import "github.com/clusterparts/clusterparts/cluster/internal/pod/volume"

// The methods of volume.Ledger.
const (
	SurveyStorage Method[None, volume.Survey]              = 40
	EnterFinding  Method[volume.Finding, []volume.Warning] = 41
)
