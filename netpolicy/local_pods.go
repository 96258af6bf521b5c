package netpolicy

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// localPods is the part of a node's table that does not follow from the policies alone: the links of the guarded pods,
// and the history of their addresses.
type localPods struct {
	seen   *Policies // that links and owners reflect
	links  *podLinks
	owners *addressOwners
}

// advanceTo notes the addresses of p, in time proportional to the change.
func (l *localPods) advanceTo(p *Policies, t *rules.Target) {
	guardedPod := func(x *addressInfo, exists bool) *podInfo {
		if exists && x.pod != nil && t.Guards(&x.pod.pod) {
			return x.pod
		}
		return nil
	}

	old := snapshotOf(l.seen)
	l.seen = p
	old.addrs.Diff(&snapshotOf(p).addrs, func(key ipKey, x *addressInfo, had bool, y *addressInfo, has bool) {
		a, was, is := netip.Addr(key), guardedPod(x, had), guardedPod(y, has)
		if was != is {
			l.owners.setPod(a, is)
			l.links.setGuarded(a, is)
		}

		if has {
			l.links.setPod(a, y.pod)
		} else {
			l.links.setPod(a, nil)
		}
	})
}

// fillSets adds the elements to a compiled plan, in any order.
func (l *localPods) fillSets(plan *nft.Plan) {
	l.links.fillSets(plan)
	l.owners.fillSets(plan)
}
