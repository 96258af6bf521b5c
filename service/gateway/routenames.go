package gateway

// routeNames is a hash table of the routes of a Routes. Unlike a textMap it has no pointers, and a third of the size.
type routeNames []nameSlot

type nameSlot struct {
	hash  uint32 // 0: the slot is free
	route int32
}

// findName returns the slot of the route with that name, or else the free one where it belongs.
func (rs *Routes) findName(name string, hash uint32) *nameSlot {
	for i := firstSlot(hash, len(rs.names)); ; i = nextSlot(i, len(rs.names)) {
		if s := &rs.names[i]; s.hash == 0 || s.hash == hash && rs.routes.at(int(s.route)).name == name {
			return s
		}
	}
}

// findRoute returns the index of the route with that name. It is quick if that is guess.
func (rs *Routes) findRoute(name string, guess int) (index int, ok bool) {
	if uint(guess) < uint(rs.routes.length) && rs.routes.at(guess).name == name {
		return guess, true
	}
	if rs.routes.length == 0 {
		return 0, false
	}
	slot := rs.findName(name, hashForSlot(name))
	return int(slot.route), slot.hash != 0
}

// indexRouteNames has a loop of its own, in which the table stays in the cache. The routes from firstStream on are streams.
func (c *compiler) indexRouteNames(firstStream int) {
	rs := c.routes
	rs.names = make(routeNames, 2*rs.routes.length)
	for i, hash := range c.nameHashes {
		c.stepAndMaybePause()
		name := rs.routes.at(i).name
		if slot := rs.findName(name, hash); slot.hash == 0 {
			*slot = nameSlot{hash, int32(i)}
		} else if name != "" && i < firstStream {
			c.Addf(element("Routes", i)+".Name", "another route is called %q", name)
		} else if name != "" {
			c.Addf(element("Streams", i-firstStream)+".Name", "another route is called %q", name)
		}
	}
}
