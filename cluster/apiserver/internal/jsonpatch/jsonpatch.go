// Package jsonpatch applies the JSON patches of clients, webhooks and policies, within bounds on time and memory.
//
// It uses the library's version that Kubernetes has. Scripts rely on its leniency: it lets "replace" set a member that
// is absent, for example. The library has panicked on odd patches, so callers must recover.
package jsonpatch

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	library "gopkg.in/evanphx/json-patch.v4"
)

const (
	maxOperations  = 10_000
	maxCopiedBytes = 3 << 20
	maxWork        = 128 << 20 // in bytes: see estimateWork
)

var (
	// ErrTooLong means that a patch has too many operations.
	ErrTooLong = fmt.Errorf("a patch must have at most %d operations", maxOperations)
	// ErrTestFailed means that a "test" operation does not hold.
	ErrTestFailed = library.ErrTestFailed

	errTooMuchWork = errors.New("it is too deep, or has too many copy and move operations, for an object of this size")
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
	work := int64(0)
	for left := p.operations; len(left) > 0; {
		step := left
		if i := slices.IndexFunc(left, isCopy); i >= 0 {
			step = left[:i+1]
		}

		work += estimateWork(step, document)
		if work > maxWork {
			return nil, errTooMuchWork
		}

		document, err = step.Apply(document)
		if err != nil {
			return nil, err
		}
		if len(document) > maxSize {
			return nil, fmt.Errorf("its copy operations add more than %d bytes", maxCopiedBytes)
		}

		left = left[len(step):]
	}

	return document, nil
}

func isCopy(o library.Operation) bool { return o.Kind() == "copy" }

// estimateWork returns the most bytes that the library decodes for a step. At each level that the library enters, it
// decodes all that lies below, and keeps a copy.
func estimateWork(step library.Patch, document []byte) int64 {
	size, deepest, moved := len(document), 1, 0
	for _, o := range step {
		if value := o["value"]; value != nil {
			size += len(*value)
		}

		// The library reports an operation that is malformed.
		path, _ := o.Path()
		from, _ := o.From()
		levels := max(strings.Count(path, "/"), strings.Count(from, "/"))

		switch o.Kind() {
		case "test":
			value, _ := o.ValueInterface()
			levels += countLevels(value)
		case "move": // it puts levels that have been entered below further ones
			moved += levels
		}

		deepest = max(deepest, levels)
	}

	return int64(size) * int64(deepest+moved)
}

func countLevels(value any) int {
	below := 0
	switch v := value.(type) {
	case map[string]any:
		for _, member := range v {
			below = max(below, countLevels(member))
		}
	case []any:
		for _, item := range v {
			below = max(below, countLevels(item))
		}
	default:
		return 0
	}

	return below + 1
}

// escapedSize returns the size of JSON once the library has written it, with its escapes for HTML.
func escapedSize(data []byte) int {
	size := len(data)
	for _, escaped := range []string{"<", ">", "&"} {
		size += bytes.Count(data, []byte(escaped)) * len(`u003c`)
	}
	return size
}
