package podnet

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// rewriteInterval is how long a node waits before it writes the same addresses to its row again.
const rewriteInterval = time.Minute

// addrsReport keeps the addresses at which other machines may reach this one, and compares them with the node's row.
// Writing each change once would not do: a server of an older release drops FurtherAddrs from each row that it writes,
// and a worker's session outlasts that server. It is safe for concurrent use.
type addrsReport struct {
	clusterRanges []netip.Prefix
	askForWrite   func() // may be nil
	log           *slog.Logger

	mu      sync.Mutex
	addrs   []netip.Addr
	ranges  []netip.Prefix // for the addresses beyond those
	row     state.NodeStatus
	asked   []netip.Addr // addrs at the last askForWrite
	askedAt time.Time
}

// seeKernel gets all addresses of the machine's interfaces.
func (r *addrsReport) seeKernel(all []netip.Addr) {
	var addrs []netip.Addr
	for _, addr := range all {
		covers := func(p netip.Prefix) bool { return p.Contains(addr) }
		if schema.IsFurtherAddr(addr) && !slices.ContainsFunc(r.clusterRanges, covers) && addr != ResolverAddr(addr) {
			addrs = append(addrs, addr)
		}
	}

	slices.SortFunc(addrs, comparePublicFirst)
	addrs = slices.Compact(addrs)
	listed := min(len(addrs), schema.MaxFurtherAddrs)
	ranges, isExact := coverAddrs(addrs[listed:])

	r.mu.Lock()
	defer r.mu.Unlock()

	if !slices.Equal(ranges, r.ranges) {
		r.askedAt = time.Time{}
		if !isExact {
			r.log.Warn("the machine has so many scattered addresses that policies which deny whole nodes "+
				"also close some addresses between them", "addresses", len(addrs))
		}
	}

	r.addrs, r.ranges = addrs[:listed], ranges
	r.compareWithRow()
}

func coverAddrs(addrs []netip.Addr) (ranges []netip.Prefix, isExact bool) {
	for _, addr := range addrs {
		ranges = append(ranges, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return schema.Cover(ranges, schema.MaxFurtherRanges)
}

// comparePublicFirst leaves those addresses to the ranges that policies usually deny with their neighbours anyway.
func comparePublicFirst(a, b netip.Addr) int {
	rank := func(addr netip.Addr) int {
		if addr.IsPrivate() {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), a.Compare(b))
}

func (r *addrsReport) seeRow(s state.NodeStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.row = s
	r.compareWithRow()
}

// compareWithRow leaves a node alone that is not Up, since it writes its row anyway. The caller holds mu.
func (r *addrsReport) compareWithRow() {
	if r.askForWrite == nil || r.row.State != state.Up {
		return
	}

	if slices.Equal(r.listBeyond(r.row.Addrs), r.row.FurtherAddrs) && slices.Equal(r.ranges, r.row.FurtherRanges) {
		r.askedAt = time.Time{}
		return
	}
	if slices.Equal(r.addrs, r.asked) && time.Since(r.askedAt) < rewriteInterval {
		return
	}

	r.asked, r.askedAt = r.addrs, time.Now()
	r.askForWrite()
}

// listBeyond needs mu.
func (r *addrsReport) listBeyond(known []netip.Addr) (further []netip.Addr) {
	for _, addr := range r.addrs {
		if !slices.Contains(known, addr) {
			further = append(further, addr)
		}
	}
	return further
}

// putPublishedFirst moves the address by which the node's row names it to the front. The kernel lists the newest
// address of IPv6 first, and the routes to the node must not move to each address that its machine gains.
func (r *addrsReport) putPublishedFirst(addrs []netip.Addr) []netip.Addr {
	r.mu.Lock()
	defer r.mu.Unlock()

	if i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return slices.Contains(r.row.Addrs, a) }); i > 0 {
		return slices.Concat(addrs[i:i+1], addrs[:i], addrs[i+1:])
	}
	return addrs
}

// FurtherAddrs returns state.NodeAttributes.FurtherAddrs for a node that has the addresses known.
func (n *Network) FurtherAddrs(known []netip.Addr) []netip.Addr {
	r := n.cfg.report
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.listBeyond(known)
}

// FurtherRanges returns state.NodeAttributes.FurtherRanges.
func (n *Network) FurtherRanges() []netip.Prefix {
	r := n.cfg.report
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ranges)
}
