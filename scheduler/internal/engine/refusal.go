package engine

import "strings"

// Refusal is the reason why a pod does not fit on a node. The zero value means that it fits.
type Refusal struct{ Filter, Detail string }

// The filter names. Package scheduler repeats them, so that its documentation shows the values.
const (
	FilterCordon       = "cordon"
	FilterTaint        = "taint"
	FilterSelector     = "selector"
	FilterCustom       = "own"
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
	FilterQuota        = "quota"
	FilterGang         = "gang"
	FilterBudget       = "budget"
	FilterReserved     = "reserved"
)

// AttachLimitPrefix, followed by a CSI driver's name, is the node resource that limits the driver's attached volumes.
const AttachLimitPrefix = "attachable-volumes-csi-"

// lacksLabel precedes a topology key in a Detail if the node lacks that label, as in a selector.
const lacksLabel = "!"

// String returns a human-readable reason.
func (r Refusal) String() string {
	key, isMissing := strings.CutPrefix(r.Detail, lacksLabel)
	if isMissing && (r.Filter == FilterSpread || r.Filter == FilterAffinity) {
		return "without label " + key + " for the pod's " + r.Filter
	}

	switch r.Filter {
	case FilterCordon:
		return "cordoned"
	case FilterSelector:
		if r.Detail == "" {
			return "ruled out by node affinity"
		}
		return "without label " + r.Detail
	case FilterTaint:
		return "taint " + r.Detail
	case FilterCapacity:
		return "too small in " + r.Detail
	case FilterResources:
		return "too little " + r.Detail
	case FilterPorts:
		return "host port " + r.Detail + " taken"
	case FilterSpread:
		return "too many in one " + r.Detail
	case FilterAffinity:
		return "no pod to be near to by " + r.Detail
	case FilterAntiAffinity:
		return "a pod to keep away from by " + r.Detail
	case FilterInUse:
		return "claim or volume " + r.Detail + " in use by another pod"
	case FilterAttach:
		return "no more volumes of " + strings.TrimPrefix(r.Detail, AttachLimitPrefix)
	case FilterClaim:
		return "claim " + r.Detail + " is not there"
	case FilterZone:
		return "volume " + r.Detail + " in another zone"
	case FilterQuota:
		return "quota of " + r.Detail + " used up"
	case FilterReserved:
		return "reserved for a preemptor, such as " + r.Detail
	case FilterGang:
		return "of a gang " + r.Detail
	case FilterVolume, FilterCustom, FilterBudget:
		return r.Detail
	default:
		return r.Filter
	}
}
