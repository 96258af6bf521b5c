package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// Config configures a Controller.
type Config struct {
	// Gateway is the data plane; required. The Controller sets its routes and services, so nothing else should set
	// them.
	Gateway *gateway.Gateway

	Options Options

	// Logger gets one line for each refused object and each warning. Default: none.
	Logger *slog.Logger
}

// Controller keeps a gateway in line with manifests and services, and reports the status of each manifest. Provide the
// manifests and services through Follow, or through the Set and Delete methods and then Sync. A Controller has no
// goroutine of its own, and is safe for concurrent use.
type Controller struct {
	gateway  *gateway.Gateway
	log      *slog.Logger
	statuses watch.Set[Status]
	changed  chan struct{} // wakes Follow; holds one signal
	closed   chan struct{}

	// Held across SetRoutes and the hooks, so that an older snapshot never replaces a newer one.
	applying     sync.Mutex
	published    map[string]Status // what statuses holds
	listenErrors map[string]error  // of the routes that are served
	appliedAt    time.Time         // when all was last translated
	translator   *translator       // of the routes that are served; nil: the next change translates all
	routes       *gateway.Routes

	mu       sync.Mutex
	options  Options
	objects  map[string]Object // the last valid value of each
	refused  map[string]Object // invalid values that came after it
	services map[string]clusterparts.Service
	isStale  bool              // all must be translated again
	changes  map[objectID]bool // the objects and services that have changed since the last Sync; empty while isStale
	rejected *validation.Rejections
	warnings map[string][]clusterparts.FieldError // by object
	reloads  uint64
}

var errClosed = fmt.Errorf("kube: %w", clusterparts.ErrClosed)

// NewController returns a Controller without objects. The Controller leaves the gateway's routes alone until the first
// Sync. The error joins a [*clusterparts.FieldError] for each invalid field in cfg.
func NewController(cfg Config) (*Controller, error) {
	options, err := checkOptions(cfg.Options)
	if cfg.Gateway == nil {
		err = errors.Join(err, &clusterparts.FieldError{Object: "kube.Config", Path: "Gateway", Reason: "is required"})
	}
	if err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}

	if len(options.Advertise) == 0 {
		options.Advertise = findHostAddresses()
	}

	return &Controller{
		gateway:   cfg.Gateway,
		options:   options,
		log:       cfg.Logger,
		changed:   make(chan struct{}, 1),
		closed:    make(chan struct{}),
		objects:   map[string]Object{},
		refused:   map[string]Object{},
		services:  map[string]clusterparts.Service{},
		isStale:   true,
		published: map[string]Status{},
		warnings:  map[string][]clusterparts.FieldError{},
		rejected:  validation.NewRejections(cfg.Logger, "object refused; its last valid value stays"),
	}, nil
}

// SetObject adds or replaces an object, which the next Sync serves. For an invalid object, SetObject returns
// [Object.Err], and the last valid value stays in use.
func (c *Controller) SetObject(o Object) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isClosed() {
		return errClosed
	}
	if o.decoded == nil {
		return o.Err()
	}

	key := o.Key()
	earlier, wasRefused := c.refused[key]
	if wasRefused && earlier.decoded.objectID != o.decoded.objectID {
		// Slashes in invalid names can give two objects one key.
		c.isStale, c.changes = true, nil
	}

	if err := c.rejected.Record(key, o.Err()); err != nil {
		c.refused[key] = o
		c.markChanged(o.decoded.objectID)
		return err
	}

	if old, had := c.objects[key]; wasRefused || !had || !old.decoded.hasContentOf(o.decoded) {
		c.objects[key] = o
		delete(c.refused, key)
		c.markChanged(o.decoded.objectID)
	}

	return nil
}

// DeleteObject removes the object with that [Key], if there is one. The object is still served until the next Sync.
func (c *Controller) DeleteObject(key string) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isClosed() {
		return errClosed
	}

	if o := cmp.Or(c.objects[key].decoded, c.refused[key].decoded); o != nil {
		delete(c.objects, key)
		delete(c.refused, key)
		c.rejected.Forget(key)
		c.markChanged(o.objectID)
	}

	return nil
}

// SetService hands a service on to the gateway, which uses its endpoints at once. Only a new service, or a change of
// its ports, its ExternalName or an annotation that guards the service, makes the next Sync build the routes again. The
// errors are the errors of [gateway.Gateway.SetService].
func (c *Controller) SetService(s clusterparts.Service) error {
	if c.isClosed() {
		return errClosed
	}

	if err := c.gateway.SetService(s); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	old, had := c.services[s.Key()]
	guards := guardsOfService(&s)
	if !had || old.ExternalName != s.ExternalName || !slices.Equal(old.Ports, s.Ports) ||
		!maps.Equal(old.Annotations, guards) {
		c.services[s.Key()] = clusterparts.Service{
			Namespace:    s.Namespace,
			Name:         s.Name,
			ExternalName: s.ExternalName,
			Ports:        slices.Clone(s.Ports),
			Annotations:  guards,
		}
		c.markChanged(objectID{kindService, s.Namespace, s.Name})
	}

	return nil
}

// DeleteService removes the service "namespace/name" here and from the gateway.
func (c *Controller) DeleteService(key string) error {
	if c.isClosed() {
		return errClosed
	}

	if err := c.gateway.DeleteService(key); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if s, had := c.services[key]; had {
		delete(c.services, key)
		c.markChanged(objectID{kindService, s.Namespace, s.Name})
	}

	return nil
}

// SetExtendSpec replaces Options.ExtendSpec, or removes that function if extend is nil. The next Sync translates all
// objects again. Also call SetExtendSpec, with the same function, when something has changed that any function in the
// Options depends on. The only error is that the Controller is closed.
func (c *Controller) SetExtendSpec(extend func(*gateway.Spec) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosed() {
		return errClosed
	}
	c.options.ExtendSpec, c.isStale, c.changes = extend, true, nil
	c.wakeFollower()
	return nil
}

// SetBoundary replaces Options.Boundary, or removes the Boundary if b is nil. If only Boundary.Owners has changed, the
// next Sync mostly translates only the objects of the changed hosts, and otherwise all objects. After an error of
// [Boundary.Validate] the old Boundary stays. A closed Controller is an error too.
func (c *Controller) SetBoundary(b *Boundary) error {
	b = b.clone()
	if b != nil {
		if err := b.Validate(); err != nil {
			return err
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isClosed() {
		return errClosed
	}

	old := c.options.Boundary
	c.options.Boundary = b
	if !b.differsOnlyInOwners(old) {
		c.isStale, c.changes = true, nil
		c.wakeFollower()
		return nil
	}

	for _, owners := range [...]map[string][]string{old.Owners, b.Owners} {
		for host := range owners {
			if !slices.Equal(old.Owners[host], b.Owners[host]) {
				c.markChanged(ownersID(host))
			}
		}
	}

	return nil
}

// markChanged needs mu.
func (c *Controller) markChanged(id objectID) {
	if !c.isStale {
		if c.changes == nil {
			c.changes = map[objectID]bool{}
		}
		c.changes[id] = true
	}
	c.wakeFollower()
}

func (c *Controller) wakeFollower() { chans.Signal(c.changed) }

// Sync makes the gateway serve the current objects and services, and then publishes their statuses as complete up to
// revision rev, which may be 0. Without a change Sync costs nothing, except that it tries again to bind the addresses
// that could not be bound. A change of an HTTPRoute, a GRPCRoute, an Ingress or a service mostly costs as much as the
// routes of its hosts; DESIGN.md has the limits.
//
// An invalid object or an address that cannot be bound is not an error: the problem shows in the status or in Warnings,
// and everything else is served. An error comes from ExtendSpec, from options that do not fit the gateway, or from a
// closed gateway. After an error the old routes and statuses stay.
func (c *Controller) Sync(rev uint64) error { return c.syncRoutes(rev, 0) }

// syncRoutes tries failed addresses again only if the last try is at least rebindAfter ago.
func (c *Controller) syncRoutes(rev uint64, rebindAfter time.Duration) error {
	c.applying.Lock()
	defer c.applying.Unlock()

	if c.isClosed() {
		return errClosed
	}
	if len(c.listenErrors) > 0 && time.Since(c.appliedAt) >= rebindAfter || !c.tryApplyChanges(rev) {
		if err := c.applyAll(rev); err != nil {
			return err
		}
	}

	if err := c.gateway.Sync(rev); err != nil {
		return err
	}

	c.statuses.Sync(rev)
	return nil
}

func (c *Controller) takeSnapshot() (Snapshot, Options) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.isStale, c.changes = false, nil
	objects := slices.AppendSeq(make([]Object, 0, len(c.objects)+len(c.refused)), maps.Values(c.objects))
	services := slices.AppendSeq(make([]clusterparts.Service, 0, len(c.services)), maps.Values(c.services))
	return Snapshot{
		Objects:  slices.AppendSeq(objects, maps.Values(c.refused)),
		Services: services,
		Time:     time.Now(),
	}, c.options
}

// takeChanges is false if all must be translated again.
func (c *Controller) takeChanges() (changes map[objectID]change, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.isStale || len(c.changes) == 0 {
		return nil, !c.isStale
	}

	changes = make(map[objectID]change, len(c.changes))
	for id := range c.changes {
		key := Key(id.kind, id.namespace, id.name)
		next := change{valid: c.objects[key].decoded, refused: c.refused[key].decoded}
		if s, exists := c.services[id.qualifiedName()]; exists && id.kind == kindService {
			next.service = &s
		}
		if id.kind == kindOwners {
			next.owners = c.options.Boundary.Owners[id.name]
		}

		changes[id] = next
	}

	c.changes = nil
	return changes, true
}

// Follow's timing. The delay gathers the objects of one write, and the interval is for ports that another program lets
// go of.
const (
	gatherDelay   = 10 * time.Millisecond
	retryInterval = 5 * time.Second
)

// Follow takes objects and services from watches. Once both watches are synced, Follow calls Sync after each change,
// with or without a revision. Changes that come close together are applied together. Follow returns nil when ctx ends,
// and an error if a watch fails or if the Controller or the gateway is closed. Other errors of Sync are logged, and
// Sync is tried again every 5 s.
//
// Call Follow only once: a second call would not delete the objects that have disappeared in between.
func (c *Controller) Follow(
	parent context.Context, objects clusterparts.Watch[Object], services clusterparts.Watch[clusterparts.Service],
) error {
	ctx, stop := context.WithCancelCause(parent)
	revisions := make(chan uint64, 1)
	var wg sync.WaitGroup
	wg.Go(func() { stop(c.syncChanges(ctx, revisions)) })

	err := clusterparts.Follow(ctx, func(rev uint64) error {
		select { // calls do not overlap, so there is room afterwards
		case <-revisions:
		default:
		}
		revisions <- rev
		return nil
	}, clusterparts.In(objects, c.SetObject, c.DeleteObject), clusterparts.In(services, c.SetService, c.DeleteService))

	stop(err)
	wg.Wait()
	if parent.Err() != nil {
		return nil
	}

	return context.Cause(ctx)
}

// syncChanges calls Sync until ctx ends or something is closed. The first revision says that the watches are synced.
func (c *Controller) syncChanges(ctx context.Context, revisions <-chan uint64) error {
	var rev uint64
	var changed <-chan struct{}
	var due <-chan time.Time
	isGathering, lastError := false, ""
	timer := time.NewTimer(retryInterval)
	defer timer.Stop()

	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-c.closed:
			return errClosed
		case <-c.gateway.Done():
			return fmt.Errorf("kube: the gateway has stopped: %w", errors.Join(clusterparts.ErrClosed, c.gateway.Err()))
		case rev = <-revisions:
			changed, due = c.changed, timer.C
		case <-changed:
		case <-due:
			err := c.syncRoutes(rev, retryInterval) // each change of endpoints may bring a revision
			if errors.Is(err, clusterparts.ErrClosed) {
				return err
			}
			if err != nil && err.Error() != lastError {
				c.log.Error("routes not changed", "error", err)
			}

			isGathering, lastError = false, fmt.Sprint(err)
			timer.Reset(retryInterval)
			continue
		}

		if !isGathering {
			isGathering = true
			timer.Reset(gatherDelay)
		}
	}
}

// Status returns the status of the object with that [Key], if the object has a status; see [Translation]. A status is
// published only when the gateway already serves what the status says.
func (c *Controller) Status(key string) (Status, bool) { return c.statuses.Get(key) }

// Watch is the [clusterparts.Watch] of all statuses. The watch sends a status only if the status has changed, and sends
// Synced after the first Sync.
func (c *Controller) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[Status], error] {
	return c.statuses.Watch(ctx)
}

// Warnings returns the warnings of the [Translation] that is served, ordered by object.
func (c *Controller) Warnings() []clusterparts.FieldError {
	c.mu.Lock()
	defer c.mu.Unlock()
	var warnings []clusterparts.FieldError
	for _, object := range slices.Sorted(maps.Keys(c.warnings)) {
		warnings = append(warnings, c.warnings[object]...)
	}
	return warnings
}

// Stats holds the size and counters of a Controller.
type Stats struct {
	Objects  int // that have a valid value
	Services int
	Invalid  int    // objects whose latest value is invalid
	Refused  uint64 // invalid values so far
	Reloads  uint64 // times that the gateway got new routes
}

// Stats returns a copy of the counters.
func (c *Controller) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	return Stats{len(c.objects), len(c.services), len(c.refused), c.rejected.Total(), c.reloads}
}

// Close waits for a Sync in progress, and ends Follow and all watches with [clusterparts.ErrClosed]. The gateway goes
// on serving.
func (c *Controller) Close() error {
	c.applying.Lock()
	defer c.applying.Unlock()
	if !c.isClosed() {
		close(c.closed)
		c.statuses.Close(errClosed)
	}
	return nil
}

func (c *Controller) isClosed() bool {
	select {
	case <-c.closed:
		return true
	default:
		return false
	}
}
