package kube

import (
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation/field"

	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// TryStandIns gives use a manifest that has passed Kubernetes' rules. If the rules of the rows refuse it, use gets it
// once more, with the label that asks for stand-ins. The result has the faults that these have covered.
func TryStandIns(manifest []byte, use func(manifest []byte) error) (field.ErrorList, error) {
	err := use(manifest)
	faults := FieldErrors(err)
	if len(faults) == 0 {
		return nil, err
	}

	if err := use(AskForStandIns(manifest)); err != nil {
		return nil, err
	}

	return faults, nil
}

// AskForStandIns returns a manifest with the label that asks for stand-ins. What is no object is returned as it is.
func AskForStandIns(manifest []byte) []byte {
	o, err := Decode(manifest)
	if err != nil {
		return manifest
	}

	o.SetLabels(labels.Merge(o.GetLabels(), labels.Set{keys.LabelStandIns: keys.StandInsValue}))
	return Encode(o.Object)
}

// HideStandIns removes that label from a stored manifest, since no client may see it.
func HideStandIns(o *Object) {
	all := Field[map[string]any](o, "metadata", "labels")
	if all[keys.LabelStandIns] != keys.StandInsValue {
		return
	}

	delete(all, keys.LabelStandIns)
	if len(all) == 0 {
		o.SetLabels(nil)
	}
}

// AddStandIns warns of the faults that [TryStandIns] has returned.
func (w *Warnings) AddStandIns(faults field.ErrorList) {
	for _, f := range faults {
		w.Addf("%s is stored, but cannot work as written: %s", f.Field, f.Detail)
	}
}
