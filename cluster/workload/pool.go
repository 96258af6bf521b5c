package workload

import "time"

// Pool says how many pods a Deployment keeps for [Table.Take]. The set has Buffer pods, and one more for each caller
// that waits, as far as Min and Max allow.
type Pool struct {
	// Buffer is how many pods are kept ready: a number, or up to 99 percent of the ready and the taken pods together,
	// rounded up. Default 0: a pod is started when a caller waits for it.
	Buffer Amount `json:"buffer,omitempty"`
	// Min and Max bound the set's pods and the taken pods together, 0 to 1,000,000. Lowering Max stops no taken pod.
	// Default: no bounds.
	Min int `json:"min,omitempty"`
	Max int `json:"max,omitempty"`
}

// Taken says where a pod was taken from.
type Taken struct {
	Set  string    `json:"set"`  // the store key of the set's row, such as "/cluster/sets/default/python"
	ID   string    `json:"id"`   // TakeOptions.ID, or the ID that Take has made
	Time time.Time `json:"time"` // by the caller's clock
}
