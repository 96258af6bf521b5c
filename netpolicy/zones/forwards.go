package zones

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// forwardTargets holds the ports that tables forward to each address. It tells their flows from those that other
// programs have translated.
type forwardTargets map[netip.Addr][]span

// addTable adds the forwards of a table, which may be nil or come from the kernel.
func (t forwardTargets) addTable(table *nft.Plan) {
	for _, family := range nft.IPFamilies {
		for _, name := range []string{setForward, setShifted} {
			set := table.Set(name + family.Suffix)
			if set == nil {
				continue
			}

			for _, e := range set.Elements {
				t.addElement(e, int(family.AddrLen()))
			}
		}
	}
}

// addElement is the inverse of Plan.addPortForward.
func (t forwardTargets) addElement(e nft.Element, addrLen int) {
	const protoAt, portAt, keyLen = 4, 8, 12
	if e.End == "" {
		e.End = e.Key
	}
	if len(e.Key) != keyLen || len(e.End) != keyLen || len(e.Data) < addrLen { // another program has written it
		return
	}

	decode := func(key string) uint32 {
		return uint32(key[protoAt])<<16 | uint32(binary.BigEndian.Uint16([]byte(key[portAt:])))
	}
	target, _ := netip.AddrFromSlice([]byte(e.Data[:addrLen]))
	t[target] = append(t[target], span{decode(e.Key), decode(e.End)})
}

// haveTranslated reports whether one of the forwards explains the destination of f.
func (t forwardTargets) haveTranslated(f conntrack.Flow) bool {
	key := forwardKey(f)
	return slices.ContainsFunc(t[f.Reply.Src.Addr()], func(s span) bool { return s.first <= key && key <= s.last })
}

func forwardKey(f conntrack.Flow) uint32 { return uint32(f.Orig.Proto)<<16 | uint32(f.Orig.Dst.Port()) }

// noteForwards records that the table has changed from before to after. The caller holds the owner's lock.
func (e *Enforcer) noteForwards(before, after *nft.Plan) {
	targets := forwardTargets{}
	if e.staleForwards != nil {
		targets = *e.staleForwards
	}

	targets.addTable(before)
	targets.addTable(after)
	if len(targets) > 0 {
		e.staleForwards = &targets
	}
}

// moveForwardedFlows deals with the flows that would get another destination if they began now. The caller holds the
// owner's lock.
func (e *Enforcer) moveForwardedFlows(ctx context.Context) error {
	if e.staleForwards == nil {
		return nil
	}

	flows, err := e.owner.Conntrack.AllFlows(ctx)
	if err != nil {
		return err
	}

	to, err := cachedRouteLookup(e.routes)
	if err != nil {
		return err
	}

	fw := e.fw.withPodIndex(e.pods)
	var connections []conntrack.Flow
	for _, f := range flows {
		isTranslated := f.Status&conntrack.DNAT != 0
		if isTranslated && !e.staleForwards.haveTranslated(f) || fw.destinationOf(f, to) == f.Reply.Src {
			continue
		}

		if f.Orig.Proto == conntrack.UDP || f.Status&conntrack.SeenReply == 0 {
			if err := e.owner.Conntrack.Delete(ctx, f); err != nil {
				return err
			}
		} else if isTranslated && e.cut {
			connections = append(connections, f)
		}
	}

	all := func(conntrack.Flow) bool { return true }
	marked, err := e.owner.Conntrack.MarkRevoked(ctx, connections, nft.MarkZonesRevoked, all)
	e.mu.Lock()
	e.stats.Cut += marked
	e.mu.Unlock()

	if err == nil {
		e.staleForwards = nil
	}
	return err
}

// destinationOf returns where the first packet of f would go. A flow that no Forward rule could have met keeps its
// destination.
func (fw *Firewall) destinationOf(f conntrack.Flow, to func(netip.Addr) route) netip.AddrPort {
	src, dst := f.Orig.Src.Addr(), f.Orig.Dst
	if to(dst.Addr()).kind != addrLocal {
		return f.Reply.Src
	}

	back := to(src)
	if !back.known || back.kind == addrLocal {
		return f.Reply.Src
	}

	from := fw.zoneOfEnd(src, back.via)
	if from == none {
		return dst
	}

	if r := fw.matchingForward(fw.def.zoneName(from), dst.Addr(), forwardKey(f)); r != nil {
		return r.targetOfPort(dst.Port())
	}
	return dst
}

// targetOfPort returns where a Forward rule sends one of its ports.
func (r *Rule) targetOfPort(port uint16) netip.AddrPort {
	return netip.AddrPortFrom(r.Target.Addr(), r.Target.Port()+port-r.Ports[0].First)
}
