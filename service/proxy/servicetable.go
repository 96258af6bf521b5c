package proxy

import (
	"fmt"
	"net/netip"
	"slices"
	"sort"
)

// serviceTable holds the desired frontends of each service, resolves conflicts between them, and tracks what the data
// plane has. It does no I/O.
type serviceTable struct {
	wasAdopted     func(*frontend) bool // dataPlane.wasAdopted; may be nil
	services       map[string]*serviceEntry
	claims         claimSet
	previousOwners map[frontendKey]*serviceEntry // the owners in the table that this one replaces
	endpoints      int
	foreign        int // owned frontends that another proxy serves

	dirty   []*serviceEntry // entries that may differ from the data plane; each change includes them all
	undoLog []serviceUndo   // the state before each putService since beginChange
}

type serviceEntry struct {
	key     string     // of the service
	wanted  []frontend // all frontends of the service
	owned   []frontend // those of wanted that it owns
	applied []frontend // those in the data plane
	deleted bool       // deleted, but not yet from the data plane
	dirty   bool       // listed in serviceTable.dirty
}

// serviceUndo is the previous state of an entry.
type serviceUndo struct {
	*serviceEntry
	wanted  []frontend
	deleted bool
}

func newServiceTable() serviceTable {
	return serviceTable{services: map[string]*serviceEntry{}, claims: newClaimSet()}
}

func (t *serviceTable) hasService(key string) bool {
	e := t.services[key]
	return e != nil && !e.deleted
}

func (t *serviceTable) hasVIP(key string, a netip.Addr) bool {
	e := t.services[key]
	return e != nil && slices.ContainsFunc(e.wanted, func(f frontend) bool {
		return !f.published && f.addr.Addr() == a
	})
}

// claimKey is the unit of ownership: an address, port and protocol, for internal and external clients alike.
func (k frontendKey) claimKey() frontendKey {
	k.outside = false
	return k
}

// findFrontend searches a service's sorted frontends. If the variant for external clients exists, so does the main one.
func findFrontend(fs []frontend, k frontendKey) *frontend {
	if i, ok := sort.Find(len(fs), func(i int) int { return compareFrontendKeys(k, fs[i].frontendKey) }); ok {
		return &fs[i]
	}
	return nil
}

// beginChange starts a change that rollBackChange can undo.
func (t *serviceTable) beginChange() {
	t.undoLog = nil
	t.claims.beginChange()
}

// rollBackChange undoes every putService since beginChange.
func (t *serviceTable) rollBackChange() {
	t.claims.rollBackChange()
	for _, w := range slices.Backward(t.undoLog) {
		w.serviceEntry.wanted, w.serviceEntry.deleted = w.wanted, w.deleted
		t.indexEntry(w.serviceEntry)
	}
	for _, e := range t.dirty {
		t.updateOwnedFrontends(e)
	}
	t.beginChange()
}

// indexEntry keeps an entry in t.services until it is deleted and has nothing in the data plane.
func (t *serviceTable) indexEntry(e *serviceEntry) {
	if e.deleted && len(e.applied) == 0 {
		delete(t.services, e.key)
	} else {
		t.services[e.key] = e
	}
}

// putService records the frontends that a service wants, sorted by key. The service becomes dirty, as do those that
// gain or lose an address.
func (t *serviceTable) putService(key string, wanted []frontend, deleted bool) *serviceEntry {
	e := t.services[key]
	if e == nil {
		if deleted {
			return nil
		}
		e = &serviceEntry{key: key, deleted: true}
	}

	t.undoLog = append(t.undoLog, serviceUndo{e, e.wanted, e.deleted})
	old, touched := e.wanted, []*serviceEntry{e}
	e.wanted, e.deleted = wanted, deleted
	t.indexEntry(e)

	for i := range old {
		if k := old[i].claimKey(); findFrontend(wanted, k) == nil {
			touched = t.claims.removeClaim(k, e, t.rankClaim, touched)
		}
	}

	for i := range wanted {
		k := wanted[i].claimKey()
		if f := findFrontend(old, k); f == nil || f.published != wanted[i].published {
			touched = t.claims.addClaim(k, e, t.rankClaim, touched)
		}
	}

	for _, e := range touched {
		t.updateOwnedFrontends(e)
		if !e.dirty {
			e.dirty, t.dirty = true, append(t.dirty, e)
		}
	}

	return e
}

// rankClaim ranks a virtual IP before any other address, because a writer of services could otherwise hijack one. Next
// it prefers the previous owner.
func (t *serviceTable) rankClaim(k frontendKey, e *serviceEntry) int {
	rank, f := 0, findFrontend(e.wanted, k)
	if f.published {
		rank = 2
	}
	if b := t.previousOwners[k]; (b == nil || b.key != e.key) && (t.wasAdopted == nil || !t.wasAdopted(f)) {
		rank++
	}
	return rank
}

// updateOwnedFrontends recomputes which of an entry's frontends it owns.
func (t *serviceTable) updateOwnedFrontends(e *serviceEntry) {
	t.countFrontends(e.owned, -1)
	lost := func(f frontend) bool { return t.ownedByOther(e, f.frontendKey) }
	e.owned = e.wanted
	if t.claims.hasRivals() && slices.ContainsFunc(e.wanted, lost) {
		e.owned = slices.DeleteFunc(slices.Clone(e.wanted), lost)
	}
	t.countFrontends(e.owned, 1)
}

// countFrontends adds fs to the table's sizes, or subtracts them if sign is -1.
func (t *serviceTable) countFrontends(fs []frontend, sign int) {
	for i := range fs {
		t.endpoints += sign * len(fs[i].targets)
		if fs[i].foreign {
			t.foreign += sign
		}
	}
}

func (t *serviceTable) ownedByOther(e *serviceEntry, k frontendKey) bool {
	return t.claims.owners[k.claimKey()] != e
}

// conflictErrors returns an error for each frontend of a service that another service owns.
func (t *serviceTable) conflictErrors(e *serviceEntry) (faults []error) {
	if len(e.owned) == len(e.wanted) {
		return nil
	}

	for i := range e.wanted {
		if f := &e.wanted[i]; !f.outside && t.ownedByOther(e, f.frontendKey) {
			reason := fmt.Sprintf("%v %v belongs to service %s", f.addr, f.proto, t.claims.owners[f.frontendKey].key)
			faults = append(faults, serviceFieldError(e.key, f.field, reason))
		}
	}

	return faults
}

// pendingChange returns the change that brings the data plane up to date.
func (t *serviceTable) pendingChange() change {
	c := change{all: t.allFrontends, set: make([]frontend, 0, len(t.dirty))}
	for _, e := range t.dirty {
		c.addFrontendDiff(e.applied, e.owned)
	}
	c.removed = slices.DeleteFunc(c.removed, func(k frontendKey) bool { // another service has it now
		e := t.claims.owners[k.claimKey()]
		return e != nil && findFrontend(e.owned, k) != nil
	})
	return c
}

// changeToTable returns the change from the applied state to next, which may be t itself.
func (t *serviceTable) changeToTable(next *serviceTable) change {
	all := next.allFrontends()
	c := change{all: func() []frontend { return all }}
	c.addFrontendDiff(t.appliedFrontends(), all)
	return c
}

// addFrontendDiff adds the difference between old and new, both sorted by key.
func (c *change) addFrontendDiff(old, new []frontend) {
	for len(old) > 0 && len(new) > 0 {
		k := compareFrontendKeys(old[0].frontendKey, new[0].frontendKey)
		switch {
		case k < 0:
			c.removed = append(c.removed, old[0].frontendKey)
		case k > 0 || !old[0].equal(&new[0]):
			c.set = append(c.set, new[0])
		}

		if k <= 0 {
			old = old[1:]
		}
		if k >= 0 {
			new = new[1:]
		}
	}

	for i := range old {
		c.removed = append(c.removed, old[i].frontendKey)
	}

	c.set = append(c.set, new...)
}

// markApplied records that the data plane is up to date.
func (t *serviceTable) markApplied() {
	for _, e := range t.dirty {
		e.applied, e.dirty = e.owned, false
		if e.deleted && t.services[e.key] == e {
			delete(t.services, e.key)
		}
	}
	t.dirty = nil
	t.beginChange()
}

// appliedFrontends returns the frontends in the data plane, sorted by key.
func (t *serviceTable) appliedFrontends() []frontend {
	var out []frontend
	for _, e := range t.services {
		out = append(out, e.applied...)
	}
	return sortFrontends(out)
}

// allFrontends returns the desired frontends, sorted by key.
func (t *serviceTable) allFrontends() []frontend {
	return sortFrontends(slices.Concat(t.frontendsByService()...))
}

// frontendsByService returns the frontends of each service. The lists are immutable.
func (t *serviceTable) frontendsByService() [][]frontend {
	out := make([][]frontend, 0, len(t.services))
	for _, e := range t.services {
		out = append(out, e.owned)
	}
	return out
}

func sortFrontends(fs []frontend) []frontend {
	slices.SortFunc(fs, func(a, b frontend) int { return compareFrontendKeys(a.frontendKey, b.frontendKey) })
	return fs
}
