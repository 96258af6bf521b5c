package kube

// The types of the conditions that show what Kubernetes has no field for. Only the cluster writes them. Each has its
// value as its message.
const (
	// ConditionTaken has the name of a pod's former set, or how many pods were taken from a Deployment.
	ConditionTaken       = "clusterparts.github.io/Taken"
	ConditionExpires     = "clusterparts.github.io/Expires" // in RFC 3339
	ConditionProtected   = "clusterparts.github.io/Protected"
	ConditionPaused      = "clusterparts.github.io/Paused"
	ConditionKeepsFiles  = "clusterparts.github.io/KeepsFiles"
	ConditionHostAddress = "clusterparts.github.io/HostAddress" // addresses with ports, separated by commas
)

// ExtraColumn is a column that Kubernetes lacks. A table has it only if one of its objects has a value, and after all
// other columns, so that those keep their places.
type ExtraColumn struct {
	Name string
	Cell func(o *Object) string // "" for no value
}
