package workload

// ScalingDecision has the steps from one number of replicas to the next.
type ScalingDecision struct {
	From       int `json:"from"`       // the replicas before the decision
	Proposed   int `json:"proposed"`   // the replicas that the metrics ask for
	Stabilized int `json:"stabilized"` // the replicas on which the evaluations within the windows agree
	To         int `json:"to"`         // Stabilized, as far as Min, Max and the rates allow
	// Target is the index in Autoscale.Targets of the target that needs the most pods. Target is -1 if no metric has
	// decided, because a reading is missing or because From is not within Min and Max.
	Target int `json:"target"`
	// Read has, for each element of Memory.Current, the index of its target in Autoscale.Targets.
	Read []int `json:"read,omitempty"`
}
