package gateway

import "math/bits"

// routeNames is a hash table of the routes of a Routes. Unlike a textMap it has no pointers, and a sixth of the size.
type routeNames struct {
	slots     []uint32 // 0: free; else a route's index plus 1 within indexMask, and above it a tag from the name's hash
	indexMask uint32
}

// findName returns the slot of the route with that name, or else the free one where it belongs.
func (rs *Routes) findName(name string) (slot *uint32, tag uint32) {
	slots, mask, hash := rs.names.slots, rs.names.indexMask, hashForSlot(name)
	tag = bits.ReverseBytes32(hash) &^ mask // the high bits choose the slot
	for i := firstSlot(hash, len(slots)); ; i = nextSlot(i, len(slots)) {
		if s := slots[i]; s == 0 || s&^mask == tag && rs.firstRouteAt(int(s&mask)-1).name == name {
			return &slots[i], tag
		}
	}
}

// findRoute returns the index of the route with that name. It is quick if that is guess.
func (rs *Routes) findRoute(name string, guess int) (index int, ok bool) {
	if uint(guess) < uint(rs.countIndexes()) && rs.isRouteAt(guess, name) {
		return guess, true
	}
	if rs.edits != nil {
		if index, isAdded := rs.edits.byName[name]; isAdded {
			return int(index), true
		}
	}

	if len(rs.firstMatchers) == 0 {
		return 0, false
	}

	slot, _ := rs.findName(name)
	index = int(*slot&rs.names.indexMask) - 1
	return index, *slot != 0 && rs.isRouteAt(index, name)
}

func (rs *Routes) isRouteAt(index int, name string) bool {
	r := rs.routeAt(index)
	return r != nil && r.name == name
}

// indexRouteNames has a loop of its own, in which the table stays in the cache. The routes from firstStream on are
// streams.
func (c *compiler) indexRouteNames(firstStream int) {
	rs, count := c.routes, c.routes.countRoutes()
	rs.names = routeNames{make([]uint32, count+count/2+1), maskFor(count)}
	for i := range count {
		c.stepAndMaybePause()
		name := rs.routeAt(i).name
		if slot, tag := rs.findName(name); *slot == 0 {
			*slot = tag | uint32(i+1)
		} else if name != "" && i < firstStream {
			c.Addf(element("Routes", i)+".Name", "another route is called %q", name)
		} else if name != "" {
			c.Addf(element("Streams", i-firstStream)+".Name", "another route is called %q", name)
		}
	}
}
