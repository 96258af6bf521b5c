package clusterparts

import (
	"encoding/json"
	"maps"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// Namespace is a named group of objects, with labels for selectors to match. The JSON form of a Namespace is
// Kubernetes' v1 Namespace, which always has the label kubernetes.io/metadata.name.
type Namespace struct {
	Name   string
	Labels Labels
}

// Key returns the namespace's name.
func (n Namespace) Key() string { return n.Name }

// LabelNamespaceName is the label that holds a namespace's name.
const LabelNamespaceName = "kubernetes.io/metadata.name"

// UnmarshalJSON strictly decodes and validates a v1 Namespace, and adds [LabelNamespaceName] as the API server does.
// The error joins a [*FieldError] for each invalid field.
func (n *Namespace) UnmarshalJSON(data []byte) error {
	v, err := decodeObject(data, &kubeNamespace{}, "v1", "Namespace", (*Namespace).validateFields)
	if err == nil {
		*n = v
	}
	return err
}

func (k *kubeNamespace) toValue(f *manifest.Faults) Namespace {
	validateClusterScoped(f, &k.Metadata)
	n := Namespace{Name: k.Metadata.Name, Labels: maps.Clone(Labels(k.Metadata.Labels))}
	if n.Labels == nil {
		n.Labels = Labels{}
	}
	n.Labels[LabelNamespaceName] = n.Name
	return n
}

// MarshalJSON encodes a v1 Namespace.
func (n Namespace) MarshalJSON() ([]byte, error) {
	return json.Marshal(kubeNamespace{
		TypeMeta: manifest.TypeMeta{APIVersion: "v1", Kind: "Namespace"},
		Metadata: manifest.Meta{Name: n.Name, Labels: n.Labels},
	})
}
