package admission

import (
	"errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/jsonpatch"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// ApplyPatch returns a copy of o with a JSON patch applied, or nil if the patch has no operations. Its errors include
// those of package jsonpatch.
func ApplyPatch(o *kube.Object, data []byte) (patched *kube.Object, err error) {
	err = retry.CatchPanic(func() error {
		patch, err := jsonpatch.Decode(data)
		if err != nil || patch.IsEmpty() {
			return err
		}
		if o == nil {
			return errors.New("a DELETE cannot be changed")
		}

		document, err := patch.Apply(kube.Encode(o.Object))
		if err != nil {
			return err
		}

		patched, err = kube.Decode(document)
		return err
	})

	return patched, err
}
