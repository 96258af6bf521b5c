package device

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Resource is a kind of device that pods request by name. Only Name is required. The functions may be called
// concurrently, and must return when ctx ends.
type Resource struct {
	// Name is that of an extended resource in Kubernetes: a domain outside kubernetes.io, a slash and a name.
	Name string
	// Devices are the first devices; see [Offer.Update]. Their order is the order in which pods get them.
	Devices []Device

	// Prefer chooses count of the available IDs for one container, for instance devices that are close to each other.
	// The container gets the required IDs in any case; they are among the available IDs. After an error, after 10 s, or
	// in place of an ID that is not available, the node chooses. Default: the node chooses.
	Prefer func(ctx context.Context, available, required []string, count int) ([]string, error)
	// Allocate returns what a container gets in addition to the Edits of its devices. The node records the result, and
	// calls Allocate again for that container only after the machine has booted again. After an error the container
	// waits, and the call is repeated. Default: nothing is added.
	Allocate func(ctx context.Context, ids []string) (Edits, error)
	// PreStart is called before each start of a container, for instance to reset its devices. After an error the
	// container waits. Default: none.
	PreStart func(ctx context.Context, ids []string) error
}

// Device is one unit of a [Resource].
type Device struct {
	// ID is unique in the Resource, has 1 to 256 bytes, and names the same device after a restart. Required.
	ID string
	// Unhealthy keeps containers from starting with the device, and the scheduler from counting it. A container that
	// runs already keeps the device.
	Unhealthy bool
	// Edits are what a container gets with the device.
	Edits Edits
}

const maxIDBytes = 256

// CountHealthy returns the amount that the scheduler is offered.
func (r Resource) CountHealthy() (count int) {
	for _, d := range r.Devices {
		if !d.Unhealthy {
			count++
		}
	}
	return count
}

// Validate returns nil, or a *clusterparts.FieldError for each invalid field, joined.
func (r Resource) Validate() error {
	errs := validation.FieldErrors{Object: fmt.Sprintf("device.Resource %.80s", r.Name)}
	domain, _, hasDomain := strings.Cut(r.Name, "/")
	isReserved := strings.HasSuffix("."+domain, ".kubernetes.io") || strings.HasPrefix(domain, "requests.")
	if !hasDomain || isReserved || manifest.LabelKey(r.Name) != "" {
		errs.Addf("Name", "is %.80q; must be like example.com/gpu, with a domain outside kubernetes.io", r.Name)
	}

	seen := map[string]bool{}
	for i, d := range r.Devices {
		at := fmt.Sprintf("Devices[%d].", i)
		if d.ID == "" || len(d.ID) > maxIDBytes || seen[d.ID] {
			errs.Addf(at+"ID", "is %.80q; must be unique, and have 1 to %d bytes", d.ID, maxIDBytes)
		}

		seen[d.ID] = true
		d.Edits.collectFaults(&errs, at+"Edits.")
	}

	return errs.Err()
}

// withDevices returns a copy of r that does not share the list with its caller.
func (r Resource) withDevices(devices []Device) Resource {
	r.Devices = slices.Clone(devices)
	return r
}
