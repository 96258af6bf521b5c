package workload

import "encoding/json"

// NodeName returns the spec.nodeName of the revision's Manifest, or "" if the manifest names no node. Pod has that name
// only as a node affinity.
func (r Revision) NodeName() string {
	var template struct {
		Spec struct {
			NodeName string `json:"nodeName"`
		} `json:"spec"`
	}
	_ = json.Unmarshal(r.Manifest, &template) // a set from Go has none
	return template.Spec.NodeName
}
