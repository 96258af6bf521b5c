package state

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
)

const maxManifestErrors = 50

// manifestErrors are the errors of one call of Apply or Delete.
type manifestErrors []error

// add puts a source before each of the joined errors in err, which may be nil.
func (errs *manifestErrors) add(source string, err error) {
	if err == nil {
		return
	}

	// One error that matches several others, as a refused address does, is not a list of them.
	joined, ok := err.(interface{ Unwrap() []error }) //nolint:errorlint // it walks the tree itself
	if !ok || len(joined.Unwrap()) == 0 || err.Error() != errors.Join(joined.Unwrap()...).Error() {
		*errs = append(*errs, fmt.Errorf("%s: %w", source, err))
		return
	}

	for _, err := range joined.Unwrap() {
		errs.add(source, err)
	}
}

// isFull means that it is of no use to look for more.
func (errs *manifestErrors) isFull() bool { return len(*errs) > maxManifestErrors }

func (errs *manifestErrors) join() error {
	if errs.isFull() {
		return errors.Join(append((*errs)[:maxManifestErrors], errors.New("and more errors"))...)
	}
	return errors.Join(*errs...)
}

// nameObject gives the faults in err the name that the manifest has for their object. The tables name it by their own
// types and keys.
func nameObject(name string, err error) {
	switch err := err.(type) { //nolint:errorlint // it walks the tree itself
	case *clusterparts.FieldError:
		if err.Object != "PodNetwork" { // that fault is the cluster's
			err.Object = name
		}
	case interface{ Unwrap() []error }:
		for _, err := range err.Unwrap() {
			nameObject(name, err)
		}
	}
}
