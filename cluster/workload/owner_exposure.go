package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// LabelDerived is "true" on the services and routes that an [Owner] has created for a row. The Owner deletes such a
// service or route when the row no longer asks for it.
const LabelDerived = "clusterparts.github.io/derived"

const (
	servicePrefix = Prefix + "services/"
	maxExposures  = 64 // services of one row, and routes
)

// exposure is how the set of a row is reached. The values are valid, and lack only their owner.
type exposure struct {
	services []clusterparts.Service
	routes   []Route
}

// newExposure fills in the defaults for the set with that namespace/name.
func newExposure(setKey string, services []clusterparts.Service, routes []Route) (*exposure, error) {
	v := newValidator("Row", setKey)
	set := scheduler.ParseRef(setKey)
	if len(services) > maxExposures || len(routes) > maxExposures {
		v.Addf("", "has %d services and %d routes; may have at most %d of each",
			len(services), len(routes), maxExposures)
		return nil, v.Err()
	}

	taken := map[[2]string]bool{}
	fillIn := func(
		field string, i int, namespace, name *string, labels *clusterparts.Labels, owner string,
	) (path string) {
		path = fmt.Sprintf("%s[%d].", field, i)
		*namespace = cmp.Or(*namespace, set.Namespace)
		*name = cmp.Or(*name, set.Name)
		*labels = withEntry(*labels, LabelDerived, "true")
		if *namespace != set.Namespace {
			v.Addf(path+"namespace", "is %.70q; must be that of the set, %s", *namespace, set.Namespace)
		}
		if taken[[2]string{field, *name}] {
			v.Addf(path+"name", "is %.70q again; must be unique", *name)
		}

		taken[[2]string{field, *name}] = true
		if owner != "" {
			v.Add(path+"owner", "must be empty: the row is the owner")
		}

		return path
	}

	e := &exposure{slices.Clone(services), slices.Clone(routes)}
	for i := range e.services {
		s := &e.services[i]
		if len(s.Selector) == 0 && s.ExternalName == "" {
			s.Selector = clusterparts.Labels{LabelSet: shortenSetName(set.Name)}
		}
		path := fillIn("services", i, &s.Namespace, &s.Name, &s.Labels, s.Owner)
		v.AddErrors(path, s.Validate())
	}

	for i := range e.routes {
		r := &e.routes[i]
		if r.Service == "" && len(r.Paths) == 0 {
			r.Service = set.Name
		}
		path := fillIn("routes", i, &r.Namespace, &r.Name, &r.Labels, r.Owner)
		v.AddErrors(path, r.Validate())
	}

	return e, v.Err()
}

// ownedService is the little that the leader keeps of each service.
type ownedService struct {
	dependent
	derived bool
}

func (s ownedService) asDependent() dependent { return s.followingPod() }

func newOwnedServices(store *raftstore.Store) *table.Table[ownedService] {
	t := table.New(store, servicePrefix, table.Index[ownedService]{
		Name: ByOwner,
		Keys: func(s ownedService) []string { return listUnlessEmpty(s.owner) },
	})
	t.Codec.Decode = func(data []byte, s *ownedService) error {
		var row struct {
			Metadata struct{ Labels, Annotations map[string]string }
		}
		err := json.Unmarshal(data, &row)
		s.owner = row.Metadata.Annotations[clusterparts.AnnotationOwner]
		s.derived = row.Metadata.Labels[LabelDerived] == "true"
		// It is optional.
		s.created, _ = strconv.ParseUint(row.Metadata.Annotations[clusterparts.AnnotationOwnerCreated], 10, 64)
		return err
	}

	return t
}

func (c *ownerController) watchServices(ctx context.Context, due func(string)) error {
	return table.Mapped(c.services.Watch, func(_ string, s ownedService) []string {
		return c.rowsOf(s.owner)
	})(ctx, c.doubtExposure(due))
}

func (c *ownerController) watchRoutes(ctx context.Context, due func(string)) error {
	return table.Mapped(c.routes.Watch, func(_ string, r Route) []string {
		return c.rowsOf(r.Owner)
	})(ctx, c.doubtExposure(due))
}

func (c *ownerController) doubtExposure(due func(string)) func(string) {
	return func(key string) {
		c.mu.Lock()
		if m := c.sets[key]; m != nil {
			m.exposureLost = true
		}
		c.mu.Unlock()
		due(key)
	}
}

// exposeSet makes the services and routes of a row what it asks for. Each has a transaction of its own, so one that is
// refused holds up neither the others nor the pods.
func (c *ownerController) exposeSet(ctx context.Context, m *managedSet) error {
	c.mu.Lock()
	if m.exposureLost {
		m.exposureLost, m.exposedAt = false, 0
	}
	c.mu.Unlock()

	if m.exposedAt == m.row.Mod {
		return nil
	}

	m.unexposed = ""
	for _, write := range c.listExposureWrites(m) {
		var refusal error
		_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
			if kv, err := tx.Get(m.owner); err != nil || kv.Mod != m.row.Mod {
				refusal = nil
				return errOutdated
			}
			refusal = write(tx)
			return refusal
		}, c.Fenced())

		switch {
		case errors.Is(refusal, errUnchanged):
		case refusal != nil:
			m.unexposed = cmp.Or(m.unexposed, refusal.Error())
		case err != nil:
			return err
		}
	}

	if m.unexposed == "" {
		m.exposedAt = m.row.Mod
	}

	return nil
}

// listExposureWrites has the deletions first, which may free an address or a port.
func (c *ownerController) listExposureWrites(m *managedSet) (writes []func(*raftstore.Tx) error) {
	wanted := cmp.Or(m.set.exposure, &exposure{})
	for _, row := range c.routes.By(ByOwner, m.owner) {
		isThis := func(r Route) bool { return r.Key() == row.Key }
		if row.Value.Labels[LabelDerived] == "true" && !slices.ContainsFunc(wanted.routes, isThis) {
			writes = append(writes, deleteIfUnchanged(routePrefix, row.Key, row.Revision, c.Routes.DeleteTx))
		}
	}

	for _, row := range c.services.By(ByOwner, m.owner) {
		isThis := func(s clusterparts.Service) bool { return s.Key() == row.Key }
		if c.Services != nil && row.Value.derived && !slices.ContainsFunc(wanted.services, isThis) {
			writes = append(writes, deleteIfUnchanged(servicePrefix, row.Key, row.Revision, c.Services.DeleteTx))
		}
	}

	for _, s := range wanted.services {
		s.Owner, s.OwnerCreated = m.owner, m.row.Create
		writes = append(writes, func(tx *raftstore.Tx) error {
			if c.Services == nil {
				return errors.New("its services need workload.Config.Services")
			}
			return putOwnedTx(tx, c.Services, "service", s.Key(), s, func(s clusterparts.Service) string {
				return s.Owner
			})
		})
	}

	for _, r := range wanted.routes {
		r.Owner, r.OwnerCreated = m.owner, m.row.Create
		writes = append(writes, func(tx *raftstore.Tx) error {
			return putOwnedTx(tx, c.Routes, "route", r.Key(), r, func(r Route) string { return r.Owner })
		})
	}

	return writes
}

// deleteIfUnchanged leaves a row that has changed, since that queues its owner again.
func deleteIfUnchanged(
	prefix, key string, seen raftstore.Revision, deleteTx func(*raftstore.Tx, string) error,
) func(*raftstore.Tx) error {
	return func(tx *raftstore.Tx) error {
		if kv, err := tx.Get(prefix + key); err != nil || kv.Mod != seen {
			return ignoreNotFound(err)
		}
		return deleteTx(tx, key)
	}
}

// errUnchanged ends a transaction that would write what is stored.
var errUnchanged = errors.New("workload: the row is as wanted")

// putOwnedTx takes over the row of an earlier owner with the same key. It compares the rows as they are read, with
// their defaults and addresses. Errors: errUnchanged, and those of the table.
func putOwnedTx[T any](tx *raftstore.Tx, t *table.Table[T], kind, key string, wanted T, ownerOf func(T) string) error {
	before, err := t.GetTx(tx, key)
	if ignoreNotFound(err) != nil {
		return err
	}
	if err == nil && ownerOf(before.Value) != ownerOf(wanted) {
		return fmt.Errorf("the name %s is taken by another %s", key, kind)
	}

	if err := t.PutTx(tx, key, wanted); err != nil {
		return err
	}

	after, err := t.GetTx(tx, key)
	if err == nil && reflect.DeepEqual(before.Value, after.Value) {
		return errUnchanged
	}

	return err
}

// explainExposure keeps a set from being Complete while it lacks a service or a route. A Job's state is about its work
// alone.
func (m *managedSet) explainExposure(changes *Changes) {
	if m.unexposed == "" {
		return
	}
	s := &changes.Status
	s.addMessage(m.unexposed)
	if s.State == Complete && s.Kind != Job {
		s.State = Progressing
	}
	changes.Again = soonerOf(changes.Again, time.Second)
}
