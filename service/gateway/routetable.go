package gateway

import (
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"net/http"
	"slices"
	"strings"
)

// routeTable finds the route for a request among those of a listener. It costs a map lookup for each label of the host and a
// binary search for each segment of the path. Only matchers with the same host and path, and a host's regular expressions, are
// tried one by one.
type routeTable struct {
	seed   maphash.Seed
	byHost hostIndex[*pathTable]
}

// pathTable holds the matchers of one host pattern in two flat slices, so that a lookup touches few cache lines.
type pathTable struct {
	hashes   []uint32  // of the paths of the first matchers, ascending
	matchers []matcher // exact paths and prefixes by hash, then the others; equals by precedence
	longest  int       // length of the longest path
}

// findRoute returns the matcher that takes a request with that normal host and path, or nil. Stream routes need no request.
func (t *routeTable) findRoute(r *http.Request, host, path string) *matcher {
	for paths, severalLabels := range t.byHost.lookUp(host) {
		if m := paths.findMatcher(t.seed, r, path, severalLabels); m != nil {
			return m
		}
	}
	return nil
}

func (t *pathTable) findMatcher(seed maphash.Seed, r *http.Request, path string, severalLabels bool) *matcher {
	end := len(path)
	if end > t.longest {
		end = strings.LastIndexByte(path[:t.longest+1], '/')
	}
	for ; end > 0; end = strings.LastIndexByte(path[:end], '/') {
		prefix := path[:end]
		hash := uint32(maphash.String(seed, prefix))
		for i, _ := slices.BinarySearch(t.hashes, hash); i < len(t.hashes) && t.hashes[i] == hash; i++ {
			m := &t.matchers[i]
			if m.path == prefix && (m.kind == prefixPath || end == len(path)) && m.admits(r, path, severalLabels) {
				return m
			}
		}
	}
	for i := len(t.hashes); i < len(t.matchers); i++ {
		if m := &t.matchers[i]; m.admits(r, path, severalLabels) {
			return m
		}
	}
	return nil
}

func (m *matcher) admits(r *http.Request, path string, severalLabels bool) bool {
	return !(severalLabels && m.oneLabel) && m.conditions.holdFor(r, path)
}

// routeRequest is findRoute for a raw path. It refuses a path whose meaning depends on the server that reads it, since a route's
// checks could otherwise be bypassed through another route to the same server.
func (t *routeTable) routeRequest(r *http.Request, host, raw string) (*matcher, *refusal) {
	if raw[0] != '/' {
		return nil, errNotAPath
	}
	path, isPlain := raw, isPlainPath(raw)
	if !isPlain {
		if path = normalizePath(raw); isUnsafePath(path) {
			return nil, errDotSegment
		}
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
	type hostRoutes struct {
		table  pathTable
		routes []int32
	}
	t := &routeTable{seed: maphash.MakeSeed()}
	byHost, total := map[string]*hostRoutes{}, 0
	for _, index := range routes {
		for _, host := range c.matchers[index].hosts {
			h := byHost[host]
			if h == nil {
				h = &hostRoutes{}
				byHost[host] = h
			}
			h.routes = append(h.routes, index)
			total += len(c.matchers[index].matchers)
		}
	}
	hashes, matchers := make([]uint32, 0, total), make([]matcher, 0, total)
	var sorted []hashedMatcher
	for host, h := range byHost {
		sorted = c.sortMatchers(sorted[:0], t.seed, h.routes)
		for _, m := range sorted {
			if matchers = append(matchers, *m.matcher); m.hash != noHash {
				hashes = append(hashes, uint32(m.hash))
				h.table.longest = max(h.table.longest, len(m.path))
			}
		}
		h.table.hashes, hashes = hashes, hashes[len(hashes):]
		h.table.matchers, matchers = matchers, matchers[len(matchers):]
		h.routes = nil
		t.byHost.put(host, &h.table)
	}
	return t
}

type hashedMatcher struct {
	*matcher
	hash uint64
}

// noHash sorts matchers that are not found by their path after all others.
const noHash = 1 << 32

// sortMatchers appends the matchers of the routes in the order of pathTable.matchers.
func (c *compiler) sortMatchers(sorted []hashedMatcher, seed maphash.Seed, routes []int32) []hashedMatcher {
	for _, index := range routes {
		for i := range c.matchers[index].matchers {
			m := hashedMatcher{&c.matchers[index].matchers[i], noHash}
			if m.kind <= prefixPath {
				m.hash = uint64(uint32(maphash.String(seed, m.path)))
			}
			sorted = append(sorted, m)
		}
	}
	slices.SortFunc(sorted, func(a, b hashedMatcher) int {
		if a.hash != b.hash {
			return cmp.Compare(a.hash, b.hash)
		}
		return comparePrecedence(a.matcher, b.matcher)
	})
	return sorted
}
