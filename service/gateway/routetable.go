package gateway

import (
	"encoding/binary"
	"iter"
	"math/bits"
	"net/http"
	"reflect"
	"slices"
	"strings"
)

// routeTable finds the route for a request among those of a listener. It costs at most one lookup by hash for each
// label of the host and each segment of the path. Only matchers with the same host and path, and a host's regular
// expressions, are tried one by one.
//
// The matchers of a large table do not fit a cache. All that leads to them is kept small, so that a lookup waits for
// memory once.
type routeTable struct {
	byHost hostIndex[pathTable]
	// Of all hosts. 0: free; else an index of matchers within indexMask, and above it a tag from the path's hash.
	slots     []uint32
	indexMask uint32
	matchers  pagedList[matcher] // a copy of Routes.matchers
	longest   int                // length of the longest path

	spellings     map[foldedPath][]string // of the paths with guards or limits that have capitals
	longestFolded int                     // among its keys

	replaced map[hostKey]*routeTable // by Routes.Replace; each has the routes of that pattern under any host
}

// pathTable is the part of routeTable.slots that is one host's hash table. It has the first matcher of each path, and a
// free slot. Regular expressions and the prefix "/" are under the empty path.
type pathTable struct {
	from, to uint32
	lengths  uint32 // has bit n%32 if a path has n bytes, which spares most lookups of prefixes that are not there
	guards   guardKinds
}

// findRoute returns the matcher that takes a request with that normal host and path, or nil. Stream routes need no
// request.
func (t *routeTable) findRoute(r *http.Request, host, path string) *matcher {
	m, _ := t.findRouteAndGuards(r, host, path)
	return m
}

// findRouteAndGuards also returns the guards of the host patterns that it has tried.
func (t *routeTable) findRouteAndGuards(r *http.Request, host, path string) (found *matcher, guards guardKinds) {
	if len(t.replaced) > 0 {
		t.visitHost(host, func(h hostPaths, severalLabels bool) bool {
			guards |= h.guards
			found = h.findMatcher(h.pathTable, r, path, severalLabels)
			return found == nil
		})
		return found, guards
	}

	for paths, severalLabels := range t.byHost.lookUp(host) {
		guards |= paths.guards
		if m := t.findMatcher(paths, r, path, severalLabels); m != nil {
			return m, guards
		}
	}

	return nil, guards
}

func (t *routeTable) findMatcher(paths pathTable, r *http.Request, path string, severalLabels bool) *matcher {
	end := len(path)
	if end > t.longest {
		end = strings.LastIndexByte(path[:t.longest+1], '/')
	}

	for ; end >= 0; end = strings.LastIndexByte(path[:end], '/') {
		if paths.lengths&(1<<(uint(end)%32)) == 0 {
			continue
		}
		slot, _ := t.findSlot(paths, path[:end])
		for m := t.matcherAt(*slot); m != nil; m = m.next {
			if (m.kind != exactPath || end == len(path)) && m.admits(r, path, severalLabels) {
				return m
			}
		}
	}

	return nil
}

// findSlot returns the slot that has a path, or else the free one where it belongs, and the path's tag.
func (t *routeTable) findSlot(paths pathTable, path string) (slot *uint32, tag uint32) {
	slots, hash := t.slots[paths.from:paths.to], hashForSlot(path)
	tag = bits.ReverseBytes32(hash) &^ t.indexMask // the high bits choose the slot
	for i := firstSlot(hash, len(slots)); ; i = nextSlot(i, len(slots)) {
		if s := slots[i]; s == 0 || s&^t.indexMask == tag && t.matcherAt(s).path == path {
			return &slots[i], tag
		}
	}
}

func (t *routeTable) matcherAt(slot uint32) *matcher {
	if slot == 0 {
		return nil
	}
	return t.matchers.at(int(slot & t.indexMask))
}

// matchersIn yields all matchers of some slots.
func (t *routeTable) matchersIn(slots []uint32) iter.Seq[*matcher] {
	return func(yield func(*matcher) bool) {
		for _, slot := range slots {
			for m := t.matcherAt(slot); m != nil; m = m.next {
				if !yield(m) {
					return
				}
			}
		}
	}
}

func (m *matcher) admits(r *http.Request, path string, severalLabels bool) bool {
	return !(severalLabels && m.oneLabel) && m.conditions.holdFor(r, path)
}

// routeRequest is findRoute for the request's own path. It refuses a path whose route depends on the server that reads
// it, if the routes differ in what they check or in who answers: a route's checks could otherwise be bypassed through
// another route to the same server. It also refuses a request that would avoid a guard by case, a final slash or HEAD,
// and returns the limits that the request would avoid in that way.
func (t *routeTable) routeRequest(r *http.Request, host string) (*matcher, []avoidedLimit, *refusal) {
	path := r.URL.Path
	isPlain := r.URL.RawPath == "" && path != "" && isPlainPath(path)
	if !isPlain {
		path = normalizePath(rawPath(r.URL))
		if isUnsafePath(path) {
			return nil, nil, errDotSegment
		}
	}

	if path[0] != '/' {
		return nil, nil, errNotAPath
	}

	m, guards := t.findRouteAndGuards(r, host, path)
	if m == nil {
		return nil, nil, errNoRoute
	}

	search := guardSearch{table: t, host: host, serving: m}
	if guards != 0 && search.avoidsGuard(r, path, m, guards) {
		return nil, nil, errAvoidsGuard
	}

	if !isPlain { // what a matcher spells out is meant as it is written, so only the rest has other readings
		for _, rest := range lenientForms(path[len(m.path):]) {
			form := m.path + rest
			other, guards := t.findRouteAndGuards(r, host, form)
			if other != nil && !m.isInterchangeable(&other.route) {
				return nil, nil, errAmbiguousPath
			}
			if guards != 0 && search.avoidsGuard(r, form, other, guards) {
				return nil, nil, errAvoidsGuard
			}
		}
	}

	return m, search.limits, nil
}

// isInterchangeable reports whether two routes check the same and pass a request on in the same way. What cannot be
// compared, and each setting that is not named here as harmless, makes them differ.
func (r *route) isInterchangeable(other *route) bool {
	if r.index == other.index {
		return true
	}

	var policies [2]policy
	for i, r := range [...]*route{r, other} {
		p := *r.policy
		if len(r.backends) == 0 || p.changes.rewrite != nil ||
			p.access != nil && p.access.InFlight > 0 && p.access.InFlightName == "" ||
			slices.ContainsFunc(r.backends, backend.isRewritten) || p.fallback != nil && p.fallback.isRewritten() {
			return false // the outcome depends on the match, or on the route's name
		}
		p.timeouts, p.retry, p.sticky, p.bufferRequestBody = Timeouts{}, nil, nil, 0
		p.changes.response, p.compression, p.deprecation, p.mirrors = nil, nil, nil, nil
		policies[i] = p
	}

	return reflect.DeepEqual(r.backends, other.backends) && reflect.DeepEqual(policies[0], policies[1])
}

// buildRouteTables gives each listener its table. Listeners with the same routes share one.
func (c *compiler) buildRouteTables() {
	c.pathTables = make([]pathTable, len(c.routes.hostPatterns))
	for kind, listeners := range [][]*listener{c.httpListeners, c.streamListeners} {
		tables := map[string]*routeTable{}
		for _, l := range listeners {
			key := make([]byte, 0, 4*len(c.attached[l]))
			for _, index := range c.attached[l] {
				key = binary.LittleEndian.AppendUint32(key, uint32(index))
			}
			l.table = tables[string(key)]
			if l.table == nil {
				l.table = c.buildRouteTable(append(slices.Clip(c.unattached[kind]), c.attached[l]...))
				tables[string(key)] = l.table
			}
		}
	}

	for _, l := range c.routes.listeners {
		l.table.matchers = c.routes.matchers // it has grown meanwhile
	}
}

func (c *compiler) buildRouteTable(routes []int32) *routeTable {
	t, byHost := &routeTable{matchers: c.routes.matchers}, c.pathTables
	usedHosts := c.sizePathTables(t, routes)
	type place struct {
		slot *uint32
		host int32
	}

	rivals := map[place][]matcher{} // the others with the slot's host and path
	for _, route := range routes {
		c.stepAndMaybePause()
		for i, end := c.matchersOf(route); i < end; i++ {
			m := c.routes.matchers.at(int(i))
			path := m.path
			t.longest = max(t.longest, len(path))
			for _, host := range c.routes.hostsOf(route) {
				byHost[host].lengths |= 1 << (uint(len(path)) % 32)
				t.noteGuard(&byHost[host], m)
				if slot, tag := t.findSlot(byHost[host], path); *slot == 0 {
					*slot = tag | uint32(i)
				} else {
					rivals[place{slot, host}] = append(rivals[place{slot, host}], *m)
				}
			}
		}
	}

	for p, others := range rivals {
		c.stepAndMaybePause()
		first := c.routes.matchers.appendItem(chainByPrecedence(slices.Insert(others, 0, *t.matcherAt(*p.slot))))
		*p.slot = *p.slot&^t.indexMask | uint32(c.routes.matchers.length-1)
		c.findHiddenGuards(c.routes.hostPatterns[p.host], first)
	}

	t.byHost.exact.reserveRoom(len(usedHosts))
	var copies strings.Builder // of the hosts, which then lie together in memory
	for _, host := range usedHosts {
		c.stepAndMaybePause()
		pattern := c.routes.hostPatterns[host]
		if copies.Cap()-copies.Len() < len(pattern) {
			copies.Reset()
			copies.Grow(max(len(pattern), min(32*len(usedHosts), 16<<10)))
		}
		copies.WriteString(pattern)
		t.byHost.put(copies.String()[copies.Len()-len(pattern):], byHost[host])
		byHost[host] = pathTable{}
	}

	return t
}

// sizePathTables gives the hosts of the routes their slots, and returns their numbers.
func (c *compiler) sizePathTables(t *routeTable, routes []int32) (usedHosts []int32) {
	usedHosts = make([]int32, 0, min(len(routes), len(c.pathTables)))
	for _, route := range routes {
		c.stepAndMaybePause()
		from, to := c.matchersOf(route)
		for _, host := range c.routes.hostsOf(route) {
			if c.pathTables[host].to == 0 {
				usedHosts = append(usedHosts, host)
			}
			c.pathTables[host].to += uint32(to - from)
		}
	}

	total := uint32(0)
	for _, host := range usedHosts {
		count := c.pathTables[host].to
		c.pathTables[host] = pathTable{from: total, to: total + count + count/3 + 1}
		total = c.pathTables[host].to
	}

	t.slots = make([]uint32, total)
	t.indexMask = maskFor(c.routes.matchers.length + int(total)) // each slot may need a chain of its own
	return usedHosts
}

func maskFor(largest int) uint32 { return 1<<bits.Len(uint(largest)) - 1 }

// chainByPrecedence returns the best of all matchers, with the others behind it.
func chainByPrecedence(all []matcher) matcher {
	slices.SortStableFunc(all, comparePrecedence)
	for i := range len(all) - 1 {
		all[i].selector = new(*all[i].selector) // it may be shared
		all[i].next = &all[i+1]
	}
	return all[0]
}
