package gateway

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Replace returns the Routes that [NewRoutes] would make of the Spec of rs, after the routes with the names in removed
// have been deleted from Spec.Routes and added has been appended. So a new route loses ties to the routes that stay. To
// give a new route another place, remove and add the routes of its hosts too. rs is not changed. The error joins a
// [*clusterparts.FieldError] for each name that no HTTP route has, for each invalid field, and for each hidden guard.
//
// A route that one call removes and adds again may guard its requests, so such a route is refused if it ties with a
// route that stays. Two routes tie if they have the same host, path and precedence, as all expressions of a host may,
// whether or not a request can match both. Nothing else is checked for a lost place: among the added routes, their
// order decides.
//
// Replace compiles only the added routes, and orders only the routes that have a host pattern in common with an added
// or removed route. Beyond that, Replace copies a few words for each backend and for each route that has been replaced
// since NewRoutes, and looks at each route if a new limit or quota has a name.
//
// Everything that NewRoutes has compiled stays in memory until the next NewRoutes, and so do the fetched key sets of
// removed routes. The Auth.APIKeyQuery of a removed route also stays out of the access log until then. So call
// NewRoutes again when a large part of the routes has been replaced.
func (rs *Routes) Replace(removed []string, added []Route) (*Routes, error) {
	next, c := new(*rs), newCompiler("gateway.Routes", len(added))
	defer c.stopPacing()

	next.edits, next.upstreams = rs.cloneEdits(), slices.Clone(rs.upstreams)
	r := replacement{
		compiler: c,
		old:      rs,
		next:     next,
		isGone:   map[int32]bool{},
		places:   map[int32]int{},
		byHost:   map[string]map[*listener][]matcher{},
	}

	for i, name := range removed {
		if index, exists := rs.findRoute(name, -1); !exists || rs.routeAt(index).isStream {
			c.Addf(element("removed", i), "there is no HTTP route called %q", name)
		} else {
			r.removeRoute(int32(index))
		}
	}

	r.compileAdded(added)
	if err := c.Err(); err != nil {
		return nil, err
	}

	r.rebuildHosts()
	c.refuseHiddenGuards(r.blameForHiding)
	if c.Err() != nil {
		return nil, c.Err()
	}

	r.dropUnusedUpstreams()
	return next, nil
}

// routeEdits is how a Routes differs from the one that NewRoutes has made. Routes and upstreams keep their indexes, and
// leave gaps.
type routeEdits struct {
	routes  map[int32]*addedRoute // by index; nil: it is free
	byName  map[string]int32
	free    []int32
	indexes int
	tables  map[*listener]*routeTable

	firstUpstreams map[upstreamKey]int32 // the indexes that NewRoutes has given; never changed
	laterUpstreams map[upstreamKey]int32
}

type addedRoute struct {
	route
	hosts     []string // normal patterns
	upstreams []int32
}

func (rs *Routes) cloneEdits() *routeEdits {
	if e := rs.edits; e != nil {
		return &routeEdits{
			routes:         maps.Clone(e.routes),
			byName:         maps.Clone(e.byName),
			free:           slices.Clone(e.free),
			indexes:        e.indexes,
			tables:         maps.Clone(e.tables),
			firstUpstreams: e.firstUpstreams,
			laterUpstreams: maps.Clone(e.laterUpstreams),
		}
	}

	e := &routeEdits{
		routes:         map[int32]*addedRoute{},
		byName:         map[string]int32{},
		indexes:        rs.countIndexes(),
		tables:         map[*listener]*routeTable{},
		firstUpstreams: make(map[upstreamKey]int32, len(rs.upstreams)),
		laterUpstreams: map[upstreamKey]int32{},
	}
	for i, u := range rs.upstreams {
		e.firstUpstreams[u.upstreamKey] = int32(i)
	}

	return e
}

// tableOf returns the routes of a listener.
func (rs *Routes) tableOf(l *listener) *routeTable {
	if rs.edits == nil {
		return l.table
	}
	return cmp.Or(rs.edits.tables[l], l.table)
}

// replacement is the state of one Replace. Its compiler has a Routes of its own, with only the added routes.
type replacement struct {
	*compiler
	old, next *Routes
	filled    int                                // next.upstreams has no gap before this
	isGone    map[int32]bool                     // by the index in old
	places    map[int32]int                      // in added, by the index in next
	byHost    map[string]map[*listener][]matcher // the new matchers of each host pattern that changes
}

func (r *replacement) removeRoute(index int32) {
	r.stepAndMaybePause()
	if r.isGone[index] {
		return
	}

	e := r.next.edits
	var hosts []string
	if route := e.routes[index]; route != nil {
		hosts = route.hosts
	} else {
		hosts = r.old.patternsOf(index)
	}

	for _, host := range hosts {
		r.byHost[host] = nil
	}

	delete(e.byName, r.old.routeAt(int(index)).name)
	r.isGone[index], e.routes[index], e.free = true, nil, append(e.free, index)
}

func (r *replacement) compileAdded(added []Route) {
	own, next, e := r.routes, r.next, r.next.edits
	own.listeners, own.consumers, own.keyParameters = next.listeners, next.consumers, slices.Clip(next.keyParameters)
	maps.Copy(own.keySets, next.keySets)

	for _, l := range next.listeners {
		if !l.isStream() {
			r.httpListeners = append(r.httpListeners, l)
		}
	}

	r.placeUpstream = r.placeAmongOld
	r.recallNamedLimits(added)
	for i := range added {
		spec := &added[i]
		r.compileRoute("added", i, spec)
		if _, isTaken := next.findRoute(spec.Name, -1); isTaken && spec.Name != "" {
			r.Addf(element("added", i)+".Name", "another route is called %q", spec.Name)
		}

		route := &addedRoute{*own.routeAt(i), own.patternsOf(int32(i)), slices.Clone(own.upstreamsOf(int32(i)))}
		if last := len(e.free) - 1; last >= 0 {
			route.index, e.free = e.free[last], e.free[:last]
		} else {
			route.index, e.indexes = int32(e.indexes), e.indexes+1
		}

		e.routes[route.index], e.byName[route.name], r.places[route.index] = route, route.index, i
		r.noteMatchers(route, int32(i), spec.Listeners)
	}

	next.keyParameters, next.keySets = own.keyParameters, own.keySets
}

func (r *replacement) noteMatchers(route *addedRoute, i int32, listeners []string) {
	for _, host := range route.hosts {
		if r.byHost[host] == nil {
			r.byHost[host] = map[*listener][]matcher{}
		}

		for _, l := range r.httpListeners {
			if len(listeners) > 0 && !slices.Contains(listeners, l.name) {
				continue
			}
			for j, end := r.matchersOf(i); j < end; j++ {
				r.byHost[host][l] = append(r.byHost[host][l], matcher{
					route.route, r.routes.matchers.at(int(j)).selector,
				})
			}
		}
	}
}

// recallNamedLimits lets the compiler compare the new limits with those that stay. Nothing indexes them, so it goes
// through all routes, but only if a new limit has a name.
func (r *replacement) recallNamedLimits(added []Route) {
	isWanted := map[string]bool{}
	for i := range added {
		for _, l := range added[i].RateLimits {
			isWanted[l.Name] = true
		}
		for _, q := range added[i].Quotas {
			isWanted[q.Name] = true
		}
	}

	delete(isWanted, "")
	if len(isWanted) == 0 {
		return
	}

	recall := func(limits []limit) {
		for i := range limits {
			if l := &limits[i]; isWanted[l.name] {
				r.namedLimits[l.kind()+l.name] = *l
			}
		}
	}

	for _, who := range r.next.consumers.byName {
		recall(who.limits)
	}

	for i := range r.next.countIndexes() {
		r.stepAndMaybePause()
		if route := r.next.routeAt(i); route != nil {
			recall(route.clientLimits)
			recall(route.laterLimits)
		}
	}
}

// placeAmongOld returns the index that an upstream has, or else gives it a free one.
func (r *replacement) placeAmongOld(u *upstreamSpec) int32 {
	e, all := r.next.edits, r.next.upstreams
	index, known := e.laterUpstreams[u.upstreamKey]
	if !known {
		index, known = e.firstUpstreams[u.upstreamKey]
	}
	if known && all[index] != nil && all[index].upstreamKey == u.upstreamKey {
		return index
	}

	if gap := slices.Index(all[r.filled:], nil); gap >= 0 {
		index = int32(r.filled + gap)
		all[index] = u
	} else {
		index, r.next.upstreams = int32(len(all)), append(all, u)
	}

	r.filled = int(index) + 1
	e.laterUpstreams[u.upstreamKey] = index
	return index
}

func (r *replacement) dropUnusedUpstreams() {
	next := r.next
	users := make([]int32, len(next.upstreams))
	count := func(upstreams []int32, delta int32) {
		for _, u := range upstreams {
			users[u] += delta
		}
	}

	count(next.upstreamUses, 1)
	for index, route := range next.edits.routes {
		if int(index) < len(next.firstMatchers) {
			count(next.upstreamsOf(index), -1)
		}
		if route != nil {
			count(route.upstreams, 1)
		}
	}

	for i, u := range next.upstreams {
		if users[i] == 0 && u != nil {
			delete(next.edits.laterUpstreams, u.upstreamKey)
			next.upstreams[i] = nil
		}
	}
}

// rebuildHosts gives each host pattern that changes a table of its own, and renews the warnings.
func (r *replacement) rebuildHosts() {
	for _, l := range r.httpListeners {
		old := r.old.tableOf(l)
		for host, added := range r.byHost {
			r.stepAndMaybePause()
			all := old.matchersOfHost(host)
			had := len(all)
			all = slices.DeleteFunc(all, func(m matcher) bool { return r.isGone[m.index] })
			if had+len(added[l]) == 0 {
				continue
			}

			isSame := len(all) == had && len(added[l]) == 0
			all = append(all, added[l]...)
			table := r.buildHostTable(host, all) // also for its warnings
			r.refuseLostPlaces(all)
			if isSame {
				continue
			}

			t := r.next.tableOf(l)
			if t == old {
				t = new(*old)
				t.replaced = maps.Clone(old.replaced)
				if t.replaced == nil {
					t.replaced = map[hostKey]*routeTable{}
				}
				r.next.edits.tables[l] = t
			}

			t.replaceHost(host, table)
		}
	}

	for _, w := range r.old.warnings {
		index, _ := r.old.findRoute(w.Route, -1)
		if _, isRebuilt := r.byHost[w.host]; !r.isGone[int32(index)] && (w.Winner == "" || !isRebuilt) {
			r.routes.warnings = append(r.routes.warnings, w)
		}
	}

	r.next.warnings = r.sortedWarnings()
}

// blameForHiding returns the argument of Replace that has hidden a guard.
func (r *replacement) blameForHiding(h hiddenGuard) string {
	for _, index := range [...]int32{h.route, h.winner} {
		if place, isAdded := r.places[index]; isAdded {
			return element("added", place)
		}
	}
	return "removed" // a guarded route stood before both
}

// refuseLostPlaces takes the matchers of one host in their order, in which those that stay come first among equals.
func (r *replacement) refuseLostPlaces(sorted []matcher) {
	var winner matcher
	for i, m := range sorted {
		if i == 0 || compareWithoutIndex(winner, m) != 0 {
			winner = m
		}

		place, isAdded := r.places[m.index]
		if _, winnerIsAdded := r.places[winner.index]; !isAdded || winnerIsAdded {
			continue
		}

		if _, existed := r.old.findRoute(m.name, -1); existed {
			r.Addf(element("added", place), "ties with route %q; remove and add that one too, in the right order",
				winner.name)
			return
		}
	}
}

func compareWithoutIndex(a, b matcher) int {
	a.index, b.index = 0, 0
	return cmp.Or(strings.Compare(a.path, b.path), comparePrecedence(a, b))
}

// buildHostTable sorts all, and returns a table with one host. Of matchers that tie, the earlier wins: their indexes
// tell no order.
func (c *compiler) buildHostTable(host string, all []matcher) *routeTable {
	slices.SortStableFunc(all, func(a, b matcher) int {
		c.stepAndMaybePause()
		return compareWithoutIndex(a, b)
	})

	t := &routeTable{slots: make([]uint32, len(all)+len(all)/3+1), indexMask: maskFor(len(all) + 1)}
	t.matchers.appendItem(matcher{})

	paths := pathTable{to: uint32(len(t.slots))}
	for i, m := range slices.Backward(all) {
		c.stepAndMaybePause()
		var next *matcher
		if i+1 < len(all) && all[i+1].path == m.path {
			next = &all[i+1]
		}

		if m.next != next {
			all[i].selector = new(*m.selector) // it is shared
			all[i].next = next
		}

		t.noteGuard(&paths, &m)
		if i == 0 || all[i-1].path != m.path {
			slot, tag := t.findSlot(paths, m.path)
			*slot, t.longest = tag|uint32(t.matchers.length), max(t.longest, len(m.path))
			paths.lengths |= 1 << (uint(len(m.path)) % 32)
			c.findHiddenGuards(host, t.matchers.appendItem(all[i]))
		}
	}

	t.byHost.put("", paths)
	return t
}

// hostKey is a host pattern, in a form that a request's host yields without an allocation.
type hostKey struct {
	name       string // of a wildcard, what follows the asterisk
	isWildcard bool
}

func keyOfPattern(pattern string) hostKey {
	name, isWildcard := strings.CutPrefix(pattern, "*")
	return hostKey{name, isWildcard}
}

// hostPaths is the routes of one host pattern.
type hostPaths struct {
	*routeTable
	pathTable
}

func (h hostPaths) ownSlots() []uint32 { return h.slots[h.from:h.to] }

// pathsOf returns no slots for a pattern without routes.
func (t *routeTable) pathsOf(key hostKey) hostPaths {
	if own := t.replaced[key]; own != nil {
		return hostPaths{own, own.byHost.anyHost}
	}
	return hostPaths{t, t.firstPathsOf(key)}
}

func (t *routeTable) firstPathsOf(key hostKey) (paths pathTable) {
	switch {
	case key.isWildcard:
		paths, _ = t.byHost.wildcards.get(key.name)
	case key.name == "":
		paths = t.byHost.anyHost
	default:
		paths, _ = t.byHost.exact.get(key.name)
	}
	return paths
}

func (t *routeTable) matchersOfHost(pattern string) (all []matcher) {
	h := t.pathsOf(keyOfPattern(pattern))
	for m := range h.matchersIn(h.ownSlots()) {
		all = append(all, *m)
	}
	return all
}

func (t *routeTable) replaceHost(pattern string, own *routeTable) {
	key := keyOfPattern(pattern)
	t.replaced[key] = own
	if own.matchers.length == 1 && t.firstPathsOf(key).to == 0 {
		delete(t.replaced, key) // it has no routes, and hides none
	} else if key.isWildcard {
		t.byHost.longestSuffix = max(t.byHost.longestSuffix, len(key.name))
	}
}

// visitHost is hostIndex.lookUp with the hosts that have been replaced.
func (t *routeTable) visitHost(host string, visit func(h hostPaths, severalLabels bool) (goesOn bool)) {
	if host != "" && !visit(t.pathsOf(hostKey{name: host}), false) {
		return
	}
	for i := max(1, len(host)-t.byHost.longestSuffix); i < len(host); i++ {
		if host[i] == '.' && !visit(t.pathsOf(hostKey{host[i:], true}), strings.IndexByte(host, '.') < i) {
			return
		}
	}
	visit(t.pathsOf(hostKey{}), false)
}
