// Package jsonpatch applies the JSON patches of clients, webhooks and policies, within bounds on time and memory.
//
// It uses the library's version that Kubernetes has. Scripts rely on its leniency: it lets "replace" set a member that
// is absent, for example. The library has panicked on odd patches, so callers must recover.
package jsonpatch

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	library "gopkg.in/evanphx/json-patch.v4"
)

const (
	maxOperations  = 10_000
	maxCopiedBytes = 3 << 20
	// maxWork bounds the size of a document times the number of copy operations in its patch, in bytes.
	maxWork = 32 << 20
)

var (
	// ErrTooLong means that a patch has too many operations.
	ErrTooLong = fmt.Errorf("a patch must have at most %d operations", maxOperations)
	// ErrTestFailed means that a "test" operation does not hold.
	ErrTestFailed = library.ErrTestFailed
)

// Patch is a list of operations. A Patch may be applied any number of times.
type Patch struct {
	operations library.Patch
	size       int // the most bytes that the operations add, except by copying
}

// Decode reads a patch. Its errors include [ErrTooLong].
func Decode(data []byte) (Patch, error) {
	operations, err := library.DecodePatch(data)
	if err != nil {
		return Patch{}, err
	}
	if len(operations) > maxOperations {
		return Patch{}, ErrTooLong
	}

	return Patch{operations: operations, size: escapedSize(data)}, nil
}

// IsEmpty reports whether the patch has no operations.
func (p Patch) IsEmpty() bool { return len(p.operations) == 0 }

// Apply returns a changed copy of a document. Its errors include [ErrTestFailed].
func (p Patch) Apply(document []byte) (_ []byte, err error) {
	maxSize := escapedSize(document) + p.size + maxCopiedBytes

	// The document is measured after each copy operation, which can double it. The library's own limit is a global
	// variable, and so belongs to the program.
	operations := p.operations
	for work := 0; len(operations) > 0; work += len(document) {
		if work > maxWork {
			return nil, fmt.Errorf("it has too many copy operations for an object of %d bytes", len(document))
		}

		count := cmp.Or(slices.IndexFunc(operations, isCopy)+1, len(operations))
		document, err = operations[:count].Apply(document)
		if err != nil {
			return nil, err
		}
		if len(document) > maxSize {
			return nil, fmt.Errorf("its copy operations add more than %d bytes", maxCopiedBytes)
		}

		operations = operations[count:]
	}

	return document, nil
}

func isCopy(o library.Operation) bool { return o.Kind() == "copy" }

// escapedSize returns the size of JSON once the library has written it, with its escapes for HTML.
func escapedSize(data []byte) int {
	size := len(data)
	for _, escaped := range []string{"<", ">", "&"} {
		size += bytes.Count(data, []byte(escaped)) * len(`u003c`)
	}
	return size
}
