package kube

import (
	"encoding/json"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

type ownerReference struct {
	manifest.TypeMeta
	Name string `json:"name"`
}

// OwningDaemonSet returns the name of the DaemonSet among the pod's owners, or "".
func (p *Pod) OwningDaemonSet(l *[]manifest.Fault) string {
	var owners []ownerReference
	decodeLoosely("metadata.ownerReferences", p.Metadata.OwnerReferences, &owners, l)
	for _, o := range owners {
		if o.Kind == "DaemonSet" {
			return o.Name
		}
	}
	return ""
}

// SetOwningDaemonSet is the inverse of OwningDaemonSet.
func (p *Pod) SetOwningDaemonSet(name string) (err error) {
	if name != "" {
		p.Metadata.OwnerReferences, err = json.Marshal([]ownerReference{
			{manifest.TypeMeta{APIVersion: "apps/v1", Kind: "DaemonSet"}, name},
		})
	}
	return err
}
