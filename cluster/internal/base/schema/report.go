package schema

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Report is how a disruption budget or an autoscaler stands: a value under Reports.
type Report struct {
	Created raftstore.Revision `json:"created"` // of the row
	Puts    uint64             `json:"puts"`    // the KV.Version of the row that this describes
	Started time.Time          `json:"started"` // when the row was first seen
	Changed time.Time          `json:"changed"` // when it last began or ceased to allow disruptions, or to scale
	Written time.Time          `json:"written"`

	// The healthy pods of a budget and how many it needs, or the pods of an autoscaler's target and how many it wants.
	Current  int `json:"current,omitempty"`
	Wanted   int `json:"wanted,omitempty"`
	Expected int `json:"expected,omitempty"` // the pods of a budget when all is well

	// These are an autoscaler's.
	Unable   string    `json:"unable,omitempty"`   // why it has no target
	Inactive string    `json:"inactive,omitempty"` // why it does not follow all its metrics
	Scaled   time.Time `json:"scaled,omitzero"`
	Metrics  []*Metric `json:"metrics,omitempty"` // in the order of its manifest; nil: no reading
	// Failures says why each of Metrics is nil, as far as that is known.
	Failures []string `json:"failures,omitempty"`
	// Reason is Kubernetes' word for Unable or Inactive, unless a missing target or a missing reading is the cause.
	Reason   string    `json:"reason,omitempty"`
	Decision *Decision `json:"decision,omitempty"`
	Limited  time.Time `json:"limited,omitzero"` // when a limit last began or ceased to change the Decision
}

// Decision is a workload.ScalingDecision.
type Decision struct {
	From       int   `json:"from"`
	Proposed   int   `json:"proposed"`
	Stabilized int   `json:"stabilized"`
	To         int   `json:"to"`
	Target     int   `json:"target"`
	Read       []int `json:"read,omitempty"`
}

func (d *Decision) isLimited() bool { return d != nil && d.To != d.Stabilized }

// NoteTransitions sets the times of an autoscaler's conditions that differ from those of the earlier report.
func (r *Report) NoteTransitions(earlier Report, now time.Time) {
	if r.Unable != earlier.Unable || r.Inactive != earlier.Inactive {
		r.Changed = now
	}
	if r.Decision.isLimited() != earlier.Decision.isLimited() {
		r.Limited = now
	}
}

// Metric is a reading, in the units of a workload.Target.
type Metric struct {
	Value       float64 `json:"value"`
	PerPod      float64 `json:"perPod"`
	Utilization int     `json:"utilization,omitempty"`
}
