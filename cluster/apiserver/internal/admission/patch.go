package admission

import (
	"errors"
	"fmt"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	maxPatchOperations = 10_000
	maxCopiedBytes     = 3 << 20
	maxPatchWork       = 64 << 20 // bytes that are parsed for the copies of one patch
)

// ErrTestFailed means that a "test" operation of a JSON patch does not hold.
var ErrTestFailed = jsonpatch.ErrTestFailed

// ApplyPatch returns a copy of o with a JSON patch applied, or nil if the patch has no operations. It uses the version
// of the library that Kubernetes does, in which "replace" also adds a missing member.
func ApplyPatch(o *kube.Object, patch []byte) (patched *kube.Object, err error) {
	err = retry.CatchPanic(func() error { // the library has panicked on odd patches
		operations, err := jsonpatch.DecodePatch(patch)
		switch {
		case err != nil, len(operations) == 0:
			return err
		case len(operations) > maxPatchOperations:
			return fmt.Errorf("it has more than %d operations", maxPatchOperations)
		case o == nil:
			return errors.New("a DELETE cannot be changed")
		}

		data, err := applyOperations(kube.Encode(o.Object), operations)
		if err != nil {
			return err
		}

		patched, err = kube.Decode(data)
		return err
	})

	return patched, err
}

// applyOperations looks at the size after each copy, which may double it. The library's own limit is a variable of the
// whole process.
func applyOperations(data []byte, operations jsonpatch.Patch) (_ []byte, err error) {
	largest := len(data) + maxCopiedBytes
	first, work := 0, 0
	for i, operation := range operations {
		isCopy := operation.Kind() == "copy"
		if !isCopy && i < len(operations)-1 {
			continue
		}

		data, err = operations[first : i+1].Apply(data)
		if err != nil {
			return nil, err
		}

		first = i + 1
		work += len(data)
		if isCopy && (len(data) > largest || work > maxPatchWork) {
			return nil, errors.New("it copies too much")
		}
	}

	return data, nil
}
