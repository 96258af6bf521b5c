// Package assign decides which container gets which of a node's devices.
//
// The only state is on disk: a record in the directory of each pod that holds devices. So a device is free as soon as
// that directory is removed, and no crash can make the memory and the disk disagree.
package assign

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// patience is how long one attempt waits for devices. The node then counts a failure, so that a pod of a set goes
	// to another node in the end.
	patience = time.Minute
	// lookInterval is for devices that another pod frees, which no event announces.
	lookInterval = 250 * time.Millisecond
	// preferTimeout is short, since other pods wait meanwhile.
	preferTimeout = 10 * time.Second
)

// Config is what an [Assigner] needs. All fields are required.
type Config struct {
	Inventory *device.Inventory
	Dir       string // for the names of the resources
	PodsDir   string // has a directory for each pod
	Logger    *slog.Logger
}

// Assigner gives the devices of an inventory to containers. It is safe for concurrent use.
type Assigner struct {
	cfg   Config
	boot  string
	turns chans.Locks // "" for choosing among the free devices; a pod's ID for changing its record

	mu      sync.Mutex      // held while known is written to its file, to keep the writes in order
	known   map[string]bool // the resources that this node has ever had devices of
	counted map[string]bool // the resources of which a node has an amount of its own
}

// Open reads which resources the node has had.
func Open(cfg Config) (*Assigner, error) {
	known, err := readKnown(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("reading which devices the node has had: %w", err)
	}
	return &Assigner{cfg: cfg, boot: bootid.Read(), known: known, counted: map[string]bool{}}, nil
}

// Request names a container that is about to start.
type Request struct {
	PodID     string       // its directory exists
	Pod       workload.Pod // with all its containers
	Container string
	// Waits gets each new reason why the container has to wait.
	Waits func(message string)
}

// missingError says what a container waits for.
type missingError string

func (e missingError) Error() string { return string(e) }

func missingf(format string, args ...any) error { return missingError(fmt.Sprintf(format, args...)) }

// Grant returns what a container needs to use its devices. The first call for a pod assigns the devices of all its
// containers, so that two pods never hold a part of what the other waits for. Grant waits a while for missing devices.
func (a *Assigner) Grant(ctx context.Context, r Request) (device.Edits, error) {
	deadline := time.Now().Add(patience)
	for told := ""; ; {
		offered, changed := a.cfg.Inventory.Resources()
		edits, err := a.tryToGrant(ctx, r, offered)
		missing, isMissing := errors.AsType[missingError](err)
		if !isMissing || time.Now().After(deadline) {
			return edits, err
		}

		if string(missing) != told {
			told = string(missing)
			r.Waits(told)
		}

		select {
		case <-changed:
		case <-time.After(lookInterval):
		case <-ctx.Done():
			return device.Edits{}, context.Cause(ctx)
		}
	}
}

func (a *Assigner) tryToGrant(
	ctx context.Context, r Request, offered map[string]device.Resource,
) (edits device.Edits, err error) {
	if !requestsExtended(r.Pod) {
		return edits, nil
	}

	err = a.turns.With(ctx, r.PodID, func() error {
		rec, err := readRecord(a.recordFile(r.PodID))
		if err != nil {
			return err
		}
		if err := a.assignMissing(ctx, r, rec, offered); err != nil {
			return err
		}

		for i := range rec.Assignments {
			if own := &rec.Assignments[i]; own.Container == r.Container {
				more, err := a.prepare(ctx, rec, own, offered)
				if err != nil {
					return err
				}
				edits = edits.Join(more)
			}
		}

		return nil
	})
	if err != nil {
		return device.Edits{}, err
	}

	edits, err = a.cfg.Inventory.ExpandCDI(edits)
	if err != nil {
		return device.Edits{}, missingf("waiting for a device: %v", err)
	}

	return edits, nil
}

func (a *Assigner) recordFile(podID string) string {
	return filepath.Join(a.cfg.PodsDir, podID, recordName)
}

// prepare makes the devices of one assignment ready for a start, and returns their edits.
func (a *Assigner) prepare(
	ctx context.Context, rec *record, own *assignment, offered map[string]device.Resource,
) (edits device.Edits, err error) {
	resource, isOffered := offered[own.Resource]
	if !isOffered {
		return edits, missingResource(own.Resource)
	}

	for _, id := range own.IDs {
		d, found := findDevice(resource, id)
		if !found {
			return edits, missingf("waiting for its device %s of %s, which the node no longer has", id, own.Resource)
		}
		if d.Unhealthy {
			return edits, missingf("waiting for its device %s of %s, which is unhealthy", id, own.Resource)
		}
		edits = edits.Join(d.Edits)
	}

	if !own.Allocated || own.Boot != a.boot { // what the first call has made may have gone with the boot
		own.Edits, err = allocate(ctx, resource, own.IDs)
		if err != nil {
			return edits, fmt.Errorf("allocating the devices %v of %s: %w", own.IDs, own.Resource, err)
		}

		own.Allocated, own.Boot = true, a.boot
		if err := rec.write(); err != nil {
			return edits, err
		}
	}

	if resource.PreStart != nil {
		if err := retry.CatchPanic(func() error { return resource.PreStart(ctx, slices.Clone(own.IDs)) }); err != nil {
			return edits, fmt.Errorf("preparing the devices %v of %s: %w", own.IDs, own.Resource, err)
		}
	}

	return edits.Join(own.Edits), own.Edits.Validate() // they may come from the disk
}

func missingResource(name string) error {
	return missingf("waiting for %s: the node has no such devices now, or their plugin has not registered", name)
}

func findDevice(r device.Resource, id string) (_ device.Device, found bool) {
	i := slices.IndexFunc(r.Devices, func(d device.Device) bool { return d.ID == id })
	if i < 0 {
		return device.Device{}, false
	}
	return r.Devices[i], true
}

func allocate(ctx context.Context, r device.Resource, ids []string) (edits device.Edits, err error) {
	if r.Allocate == nil {
		return edits, nil
	}

	err = retry.CatchPanic(func() (err error) {
		edits, err = r.Allocate(ctx, slices.Clone(ids))
		return err
	})
	if err != nil {
		return device.Edits{}, err
	}

	return edits, edits.Validate()
}

// Enforced returns those of a container's limits that its devices meet.
func (a *Assigner) Enforced(container workload.Pod) (names []string) {
	if !requestsExtended(container) {
		return nil
	}

	offered, _ := a.cfg.Inventory.Resources()
	for _, name := range slices.Sorted(maps.Keys(container.Requests)) {
		if a.hasDevices(name, offered) {
			names = append(names, name)
		}
	}

	return names
}

// hasDevices reports whether a request for a resource is one for devices. After a restart the node must not mistake
// the resource of a plugin that has not registered yet for one that is only counted.
func (a *Assigner) hasDevices(name string, offered map[string]device.Resource) bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	_, isOffered := offered[name]
	return isOffered || a.known[name] && !a.counted[name]
}
