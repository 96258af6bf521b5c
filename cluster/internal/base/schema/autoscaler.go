package schema

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Autoscalers begins the keys of the manifests of HorizontalPodAutoscalers. namespace/name follows.
const Autoscalers = prefix + "manifests/HorizontalPodAutoscaler/"

// IsForeignTarget reports whether an autoscaler's target with this apiVersion is no set, but a custom resource or an
// object of an extension server. The API server scales such a target, and writes the autoscaler's Report.
func IsForeignTarget(apiVersion string) bool {
	group, _, hasGroup := strings.Cut(apiVersion, "/")
	return hasGroup && strings.Contains(group, ".")
}

// FetchedPrefix is followed by the store key of an autoscaler. The API server writes and deletes these rows.
const FetchedPrefix = prefix + "fetched/"

// Fetched is what the API server has read for an autoscaler from the APIs of custom and external metrics.
type Fetched struct {
	Of      raftstore.Revision `json:"of"`                // the KV.Mod of the autoscaler's row
	Time    time.Time          `json:"time,omitzero"`     // zero if no metric has a value
	Metrics []FetchedMetric    `json:"metrics,omitempty"` // in the order of the manifest

	// Memory is the workload.Memory for a foreign target, and Target is the UID of that target.
	Memory json.RawMessage `json:"memory,omitempty"`
	Target string          `json:"target,omitempty"`
}

// FetchedMetric has one of its fields, or none for a metric that the nodes measure.
type FetchedMetric struct {
	Total   *float64           `json:"total,omitempty"`
	Pods    map[string]float64 `json:"pods,omitempty"` // by name
	Failure string             `json:"failure,omitempty"`
}

// The words of Kubernetes for why an autoscaler does not scale.
const (
	ReasonDisabled  = "ScalingDisabled"
	ReasonAmbiguous = "AmbiguousSelector"

	MessageDisabled  = "scaling is disabled since the replica count of the target is zero"
	MessageAmbiguous = "the target is controlled by more than one HPA; the first by name scales it"
	MessageNoUsage   = "did not receive metrics for targeted pods (pods might be unready)"
	MessageNoRequest = "missing request for " // the resource follows
)
