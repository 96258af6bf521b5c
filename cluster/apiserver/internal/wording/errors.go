// Package wording has Kubernetes' words for what the library says in its own: for typed errors, and for the reasons of
// Jobs.
package wording

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/internal/errortext"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// Error returns the text of an error of the library, without the names of packages and the keys of the store.
func Error(err error) string {
	return errortext.Render(err, func(err error, text string) string {
		switch err.(type) { //nolint:errorlint // Render walks the tree
		case *raftstore.NotFoundError:
			return "not found"
		case *raftstore.ConflictError:
			return "the object has been modified; please try again"
		}
		return cause.TrimPackage(text)
	})
}

// Allocation returns Kubernetes' sentence for an error of the pool of services' addresses and ports, and "" for any
// other error. It does not name the service that holds a port or an address, which may be in another namespace.
func Allocation(err error) string {
	if taken, isTaken := errors.AsType[*service.TakenError](err); isTaken {
		if taken.Asked.Port != 0 {
			return "provided port is already allocated"
		}
		return "failed to allocate IP " + taken.Asked.Key() + ": provided IP is already allocated"
	}

	var outside interface {
		Outside() (asked service.Claim, ranges string)
	}

	switch {
	case errors.As(err, &outside):
		return describeOutside(outside.Outside())
	case errors.Is(err, service.ErrOutside):
		return Error(err)
	case errors.Is(err, service.ErrExhausted):
		return "range is full"
	}

	return ""
}

func describeOutside(asked service.Claim, ranges string) string {
	if asked.Port != 0 {
		return "provided port is not in the valid range. The range of valid ports is " + ranges
	}

	const format = "the provided IP (%s) is not in the valid range. The range of valid IPs is %s"
	return fmt.Sprintf(format, asked.Key(), ranges)
}
