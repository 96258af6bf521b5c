package rest

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const (
	maxPatchOperations = 10_000
	// maxPatchWork bounds the size of an object times the number of copy operations in its patch, in bytes.
	maxPatchWork = 32 << 20
)

// parseJSONPatch uses the library's version that Kubernetes has. Scripts rely on its leniency: it lets "replace" set a
// member that is absent, for example.
func parseJSONPatch(data []byte) (patcher, error) {
	operations, err := jsonpatch.DecodePatch(data)
	if err != nil {
		return nil, badRequest("the patch cannot be decoded: %.1000v", err)
	}
	if len(operations) > maxPatchOperations {
		return nil, apierrors.NewRequestEntityTooLargeError(
			fmt.Sprintf("the patch has %d operations; it must have at most %d", len(operations), maxPatchOperations),
		)
	}

	return func(o *kube.Object) (*kube.Object, error) {
		document := kube.Encode(o.Object)
		maxSize := escapedSize(document) + escapedSize(data) + maxBodyBytes

		patched, err := applyOperations(operations, document, maxSize)
		if err != nil {
			return nil, err
		}

		o, _, err = decodeJSON(patched)
		return o, err
	}, nil
}

// applyOperations measures the document after each copy operation, which can double it. The library's own limit is a
// global variable, and so belongs to the program.
func applyOperations(operations jsonpatch.Patch, document []byte, maxSize int) (_ []byte, err error) {
	isCopy := func(o jsonpatch.Operation) bool { return o.Kind() == "copy" }
	for work := 0; len(operations) > 0; work += len(document) {
		if work > maxPatchWork {
			return nil, fmt.Errorf("it has too many copy operations for an object of %d bytes", len(document))
		}

		count := cmp.Or(slices.IndexFunc(operations, isCopy)+1, len(operations))
		document, err = operations[:count].Apply(document)
		if err != nil {
			return nil, err
		}
		if len(document) > maxSize {
			return nil, fmt.Errorf("its copy operations add more than %d bytes", maxBodyBytes)
		}

		operations = operations[count:]
	}

	return document, nil
}

// escapedSize returns the size of JSON once the library has written it, with its escapes for HTML.
func escapedSize(data []byte) int {
	size := len(data)
	for _, escaped := range []string{"<", ">", "&"} {
		size += bytes.Count(data, []byte(escaped)) * len(`u003c`)
	}
	return size
}
