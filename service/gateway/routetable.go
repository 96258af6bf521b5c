package gateway

import (
	"encoding/binary"
	"iter"
	"net/http"
	"slices"
	"strings"
)

// routeTable finds the route for a request among those of a listener. It costs at most one lookup by hash for each label of the host
// and each segment of the path. Only matchers with the same host and path, and a host's regular expressions, are tried one by one.
//
// Large tables do not fit a cache, so the layout keeps down the reads that wait for each other: the host's slot, then the matcher's.
type routeTable struct {
	byHost  hostIndex[pathTable]
	slots   []matcher // of all hosts
	longest int       // length of the longest path
}

// pathTable is the part of routeTable.slots that is one host's hash table. It has the first matcher of each path, and a free slot.
// Regular expressions and the prefix "/" are under the empty path.
type pathTable struct {
	from, to uint32
	lengths  uint32 // has bit n%32 if a path has n bytes, which spares most lookups of prefixes that are not there
}

// findRoute returns the matcher that takes a request with that normal host and path, or nil. Stream routes need no request.
func (t *routeTable) findRoute(r *http.Request, host, path string) *matcher {
	for paths, severalLabels := range t.byHost.lookUp(host) {
		if m := t.findMatcher(paths, r, path, severalLabels); m != nil {
			return m
		}
	}
	return nil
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
		for m := t.findSlot(paths, path[:end], hashForSlot(path[:end])); m != nil && m.kind != noMatcher; m = m.next {
			if (m.kind != exactPath || end == len(path)) && m.admits(r, path, severalLabels) {
				return m
			}
		}
	}
	return nil
}

// findSlot returns the first matcher with that path, or else the free slot where it belongs.
func (t *routeTable) findSlot(paths pathTable, path string, hash uint32) *matcher {
	slots := t.slots[paths.from:paths.to]
	for i := firstSlot(hash, len(slots)); ; i = nextSlot(i, len(slots)) {
		if m := &slots[i]; m.kind == noMatcher || m.tag == uint8(hash>>1) && m.path == path {
			return m
		}
	}
}

// matchersIn yields all matchers of some slots.
func matchersIn(slots []matcher) iter.Seq[*matcher] {
	return func(yield func(*matcher) bool) {
		for i := range slots {
			for m := &slots[i]; m != nil && m.kind != noMatcher; m = m.next {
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

// routeRequest is findRoute for the request's own path. It refuses a path whose meaning depends on the server that reads it, since a
// route's checks could otherwise be bypassed through another route to the same server.
func (t *routeTable) routeRequest(r *http.Request, host string) (*matcher, *refusal) {
	path := r.URL.Path
	isPlain := r.URL.RawPath == "" && path != "" && isPlainPath(path)
	if !isPlain {
		if path = normalizePath(rawPath(r.URL)); isUnsafePath(path) {
			return nil, errDotSegment
		}
	}
	if path[0] != '/' {
		return nil, errNotAPath
	}
	m := t.findRoute(r, host, path)
	if m == nil {
		return nil, errNoRoute
	}
	if !isPlain { // what a matcher spells out is meant as it is written, so only the rest has other readings
		for _, rest := range lenientForms(path[len(m.path):]) {
			if other := t.findRoute(r, host, m.path+rest); other != nil && other.route != m.route {
				return nil, errAmbiguousPath
			}
		}
	}
	return m, nil
}

// buildRouteTables gives each listener its table. Listeners with the same routes share one.
func (c *compiler) buildRouteTables() {
	c.pathTables = make([]pathTable, len(c.hosts.patterns))
	for kind, listeners := range [][]*listener{c.httpListeners, c.streamListeners} {
		tables := map[string]*routeTable{}
		for _, l := range listeners {
			key := make([]byte, 0, 4*len(c.attached[l]))
			for _, index := range c.attached[l] {
				key = binary.LittleEndian.AppendUint32(key, uint32(index))
			}
			if l.table = tables[string(key)]; l.table == nil {
				l.table = c.buildRouteTable(slices.Concat(c.unattached[kind], c.attached[l]))
				tables[string(key)] = l.table
			}
		}
	}
}

func (c *compiler) buildRouteTable(routes []int32) *routeTable {
	t, byHost := &routeTable{}, c.pathTables
	usedHosts := c.sizePathTables(t, routes)
	rivals := map[*matcher][]matcher{} // by slot: the others with its host and path
	var recent [1 << 10]string         // paths by hash: hosts often have the same, and then share one that stays in the cache
	for _, route := range routes {
		hosts, matchers := c.selectorsOf(route)
		for _, m := range matchers {
			hash := hashForSlot(m.path)
			shared := &recent[firstSlot(hash, len(recent))]
			if *shared != m.path {
				*shared = m.path
			}
			m.path, m.tag, t.longest = *shared, uint8(hash>>1), max(t.longest, len(m.path))
			for _, host := range hosts {
				byHost[host].lengths |= 1 << (uint(len(m.path)) % 32)
				if slot := t.findSlot(byHost[host], m.path, hash); slot.kind == noMatcher {
					*slot = m
				} else {
					rivals[slot] = append(rivals[slot], m)
				}
			}
		}
	}
	for slot, others := range rivals {
		chainByPrecedence(slot, append(others, *slot))
	}
	t.byHost.exact.reserveRoom(len(usedHosts))
	for _, host := range usedHosts {
		t.byHost.put(strings.Clone(c.hosts.patterns[host]), byHost[host]) // the copies lie together in memory
		byHost[host] = pathTable{}
	}
	return t
}

// sizePathTables gives the hosts of the routes their slots, and returns their numbers.
func (c *compiler) sizePathTables(t *routeTable, routes []int32) (usedHosts []int32) {
	for _, route := range routes {
		hosts, matchers := c.selectorsOf(route)
		for _, host := range hosts {
			if c.pathTables[host].to == 0 {
				usedHosts = append(usedHosts, host)
			}
			c.pathTables[host].to += uint32(len(matchers))
		}
	}
	total := uint32(0)
	for _, host := range usedHosts {
		count := c.pathTables[host].to
		c.pathTables[host] = pathTable{from: total, to: total + count + count/3 + 1}
		total = c.pathTables[host].to
	}
	t.slots = make([]matcher, total)
	return usedHosts
}

// chainByPrecedence puts the best of all matchers into the slot, with the others behind it.
func chainByPrecedence(slot *matcher, all []matcher) {
	slices.SortStableFunc(all, comparePrecedence)
	for i := range len(all) - 1 {
		all[i].next = &all[i+1]
	}
	*slot = all[0]
}
