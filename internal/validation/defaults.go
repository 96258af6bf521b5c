package validation

import (
	"maps"
	"path/filepath"

	"github.com/clusterparts/clusterparts"
)

// MakeAbsolute resolves a relative file name against the working directory, which the program may change while the name
// is still in use. An empty name stays empty. A failure is a fault of the field at path.
func (e *FieldErrors) MakeAbsolute(path string, name *string) {
	if *name == "" || filepath.IsAbs(*name) {
		return
	}

	absolute, err := filepath.Abs(*name)
	if err != nil {
		e.Addf(path, "is %q, which cannot be made absolute: %v", *name, err)
		return
	}

	*name = absolute
}

// DefaultHostname returns the labels of a node with [clusterparts.LabelHostname], which in Kubernetes the kubelet sets.
// The label's default is the node's name. labels is not modified.
func DefaultHostname(node string, labels clusterparts.Labels) clusterparts.Labels {
	if _, has := labels[clusterparts.LabelHostname]; has {
		return labels
	}

	all := clusterparts.Labels{clusterparts.LabelHostname: node}
	maps.Copy(all, labels)
	return all
}
