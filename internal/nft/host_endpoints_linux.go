package nft

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// foreignChain is a base chain of another program.
type foreignChain struct {
	baseChain
	family tableFamily
	hook   Hook
}

// findBlockedEndpoints returns a problem for each chain of another program that drops a new connection from another
// machine to one of the endpoints.
func (c *Conn) findBlockedEndpoints(
	ctx context.Context, netns *os.File, endpoints []HostEndpoint,
) (problems []hostProblem, err error) {
	if len(endpoints) == 0 {
		return nil, nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	tracer := &firewallTracer{conn: c, chains: map[chainID][]foreignRule{}}
	chains, err := tracer.listForeignChains(ctx)
	if len(chains) == 0 || err != nil {
		return nil, err
	}

	var packets []tracedPacket
	err = runInNetNS(netns, func() (err error) {
		packets, err = routePackets(endpoints)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("looking up the routes to endpoints: %w", err)
	}

	for _, chain := range chains {
		i := slices.IndexFunc(packets, func(p tracedPacket) bool { return tracer.isDropped(chain, p) })
		if i < 0 {
			continue
		}

		name := map[Hook]string{Prerouting: "raw chain", Input: "input chain", Forward: "forward rule"}[chain.hook]
		problems = append(problems, hostProblem{name, fmt.Sprintf(
			"%s %s %s drops connections from other machines to the endpoint %v; accept that address and port there",
			chain.family.name, chain.table, chain.name, packets[i].Addr)})
	}

	return problems, tracer.err
}

// listForeignChains leaves out the chains that this package wrote, which drop what their user asked for.
func (t *firewallTracer) listForeignChains(ctx context.Context) (all []foreignChain, err error) {
	for _, f := range tableFamilies {
		for _, hook := range []Hook{Prerouting, Input, Forward} {
			chains, err := dumpUntilStable(ctx, false, slices.Equal, func() ([]baseChain, bool, error) {
				return t.conn.listBaseChains(f, hook)
			})
			if err != nil {
				return nil, err
			}

			for _, ch := range chains {
				rules := t.rulesOf(chainID{f.number, ch.table, ch.name})
				if !slices.ContainsFunc(rules, func(r foreignRule) bool { return r.isOurs }) {
					all = append(all, foreignChain{ch, f, hook})
				}
			}
		}
	}

	return all, t.err
}

// routePackets returns a first packet to each endpoint that has a route. It arrives on the link of the default route.
func routePackets(endpoints []HostEndpoint) (packets []tracedPacket, err error) {
	c, err := rtnetlink.Dial("")
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, _, err := c.Links()
	if err != nil {
		return nil, err
	}

	names := map[uint32]string{}
	for _, l := range links {
		names[l.Index] = l.Name
	}

	var uplinks [2]string
	remotes := [2]string{"203.0.113.1", "2001:db8:ffff::1"} // for documentation, so rarely routed otherwise
	for i, remote := range remotes {
		if route, err := c.LookUpRoute(netip.MustParseAddr(remote)); err == nil {
			uplinks[i] = names[route.Link]
		}
	}

	for _, e := range endpoints {
		if route, err := c.LookUpRoute(e.Addr.Addr()); err == nil {
			in := uplinks[FamilyOf(e.Addr.Addr()).Index]
			packets = append(packets, tracedPacket{e, route.Type == rtnetlink.Local, in, names[route.Link]})
		}
	}

	return packets, nil
}

// chainID names a chain of any table.
type chainID struct {
	family      byte
	table, name string
}

// foreignRule is a rule as the kernel encodes it.
type foreignRule struct {
	exprs  []byte
	isOurs bool
}

// firewallTracer follows packets through the chains of other programs, which it reads as it needs them.
type firewallTracer struct {
	conn   *Conn // locked
	chains map[chainID][]foreignRule
	sets   map[chainID][]portBound // by the set's name
	err    error                   // the first of any read
}

func (t *firewallTracer) rulesOf(id chainID) []foreignRule {
	rules, isRead := t.chains[id]
	if isRead || t.err != nil {
		return rules
	}

	request := appendString(appendString(nil, unix.NFTA_RULE_TABLE, id.table), unix.NFTA_RULE_CHAIN, id.name)
	_, t.err = t.conn.requestFamilyDump(id.family, msgGetRule, request, func(b []byte) error {
		r, err := decodeRule(b)
		rules = append(rules, foreignRule{slices.Clone(findAttr(b, unix.NFTA_RULE_EXPRESSIONS)), r.gen >= 0})
		return err
	})

	t.chains[id] = rules
	return rules
}

// isDropped reports whether a base chain drops a packet that passes its hook. A forward chain that drops by default has
// a warning of its own, so only a rule with conditions counts there.
func (t *firewallTracer) isDropped(chain foreignChain, p tracedPacket) bool {
	passesHook := chain.hook == Prerouting && !p.isLocal || chain.hook == Input && p.isLocal ||
		chain.hook == Forward && !p.isLocal
	if !passesHook || !chain.family.sees[FamilyOf(p.Addr.Addr()).Index] {
		return false
	}

	switch t.trace(chainID{chain.family.number, chain.table, chain.name}, p, 0) {
	case tracedAccept:
		return false
	case tracedDrop:
		return true
	case tracedDropAll:
		return chain.hook != Forward
	default:
		return chain.policyDrops && chain.hook != Forward
	}
}

// maxJumpDepth is the kernel's limit.
const maxJumpDepth = 16

// trace returns what a chain does with a packet, or tracedReturn.
func (t *firewallTracer) trace(id chainID, p tracedPacket, depth int) tracedVerdict {
	if depth > maxJumpDepth { // the chains changed while they were read
		return tracedAccept
	}

	mayHaveReturned := false
	for _, rule := range t.rulesOf(id) {
		switch verdict := t.followRule(id, rule, p, depth); {
		case verdict == tracedNext:
		case verdict == tracedMayReturn:
			mayHaveReturned = true
		case mayHaveReturned && verdict != tracedAccept:
			// Such a chain weeds out odd packets, as ufw-not-local does. Its caller decides on the others.
			return tracedReturn
		default:
			return verdict
		}
	}

	return tracedReturn
}

// followRule returns what a rule does with a packet, together with the chain that it jumps to.
func (t *firewallTracer) followRule(id chainID, rule foreignRule, p tracedPacket, depth int) tracedVerdict {
	verdict, target := t.traceRule(id, rule.exprs, p)
	if verdict != tracedJump && verdict != tracedGoto && verdict != tracedMayJump {
		return verdict
	}

	result := t.trace(chainID{id.family, id.table, target}, p, depth+1)
	if verdict == tracedJump && result == tracedReturn || verdict == tracedMayJump && result != tracedAccept {
		return tracedNext
	}
	return result
}

// portBound is an element of a set of ports.
type portBound struct {
	key   string
	isEnd bool // of an interval, and not part of it
}

// setHasPort reports whether a set has a port, which is given in network order.
func (t *firewallTracer) setHasPort(set chainID, port string) bool {
	bounds, isRead := t.sets[set]
	if !isRead && t.err == nil {
		bounds = t.readPortSet(set)
	}

	var below portBound
	hasIntervals := false
	for _, b := range bounds {
		hasIntervals = hasIntervals || b.isEnd
		if b.key <= port && (b.key > below.key || b.key == below.key && !b.isEnd) {
			below = b
		}
	}

	return below.key != "" && !below.isEnd && (hasIntervals || below.key == port)
}

func (t *firewallTracer) readPortSet(set chainID) (bounds []portBound) {
	request := appendString(nil, unix.NFTA_SET_ELEM_LIST_TABLE, set.table)
	request = appendString(request, unix.NFTA_SET_ELEM_LIST_SET, set.name)
	const msgGetElements = subsysNFTables | unix.NFT_MSG_GETSETELEM
	_, t.err = t.conn.requestFamilyDump(set.family, msgGetElements, request, func(b []byte) error {
		return eachAttr(findAttr(b, unix.NFTA_SET_ELEM_LIST_ELEMENTS), func(_ uint16, e []byte) {
			bounds = append(bounds, portBound{
				key:   string(findAttr(e, unix.NFTA_SET_ELEM_KEY, unix.NFTA_DATA_VALUE)),
				isEnd: decodeU32(findAttr(e, unix.NFTA_SET_ELEM_FLAGS))&unix.NFT_SET_ELEM_INTERVAL_END != 0,
			})
		})
	})

	if t.sets == nil {
		t.sets = map[chainID][]portBound{}
	}
	t.sets[set] = bounds
	return bounds
}
