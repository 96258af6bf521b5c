package engine

// Refusal is the reason why a pod does not fit on a node. The zero value means that it fits.
type Refusal struct{ Filter, Detail string }

// The names of the filters that the engine knows. Package scheduler repeats them, so that its documentation shows the
// values.
const (
	FilterCordon       = "cordon"
	FilterPorts        = "ports"
	FilterCapacity     = "capacity"
	FilterResources    = "resources"
	FilterInUse        = "in-use"
	FilterAttach       = "attach-limit"
	FilterClaim        = "claim"
	FilterVolume       = "volume"
	FilterZone         = "volume-zone"
	FilterSpread       = "spread"
	FilterAffinity     = "affinity"
	FilterAntiAffinity = "anti-affinity"
	FilterReserved     = "reserved"
)

// LacksLabel precedes a topology key in a Detail if the node lacks that label, as in a selector.
const LacksLabel = "!"
