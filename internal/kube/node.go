package kube

// NodeSpec is the spec of a node.
type NodeSpec struct {
	Unschedulable       unread `json:"unschedulable,omitempty"`
	Taints              unread `json:"taints,omitempty"`
	PodCIDR             unread `json:"podCIDR,omitempty"`
	PodCIDRs            unread `json:"podCIDRs,omitempty"`
	ProviderID          unread `json:"providerID,omitempty"`
	ConfigSource        unread `json:"configSource,omitempty"`
	ExternalID          unread `json:"externalID,omitempty"`
	PodPreemptionPolicy unread `json:"podPreemptionPolicy,omitempty"`
}

// NodeStatus is the status of a node.
type NodeStatus struct {
	Addresses        unread `json:"addresses,omitempty"`
	Capacity         unread `json:"capacity,omitempty"`
	Allocatable      unread `json:"allocatable,omitempty"`
	Phase            unread `json:"phase,omitempty"`
	Conditions       unread `json:"conditions,omitempty"`
	DaemonEndpoints  unread `json:"daemonEndpoints,omitempty"`
	NodeInfo         unread `json:"nodeInfo,omitempty"`
	Images           unread `json:"images,omitempty"`
	VolumesInUse     unread `json:"volumesInUse,omitempty"`
	VolumesAttached  unread `json:"volumesAttached,omitempty"`
	Config           unread `json:"config,omitempty"`
	RuntimeHandlers  unread `json:"runtimeHandlers,omitempty"`
	Features         unread `json:"features,omitempty"`
	DeclaredFeatures unread `json:"declaredFeatures,omitempty"`
}
