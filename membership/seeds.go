package membership

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/seedwait"
)

// seedLookup is the result of the last look-up of the seeds.
type seedLookup struct {
	addrs        [][]string      // of each seed, or the seed itself if it has none
	hasResponded map[string]bool // for each of those
	isComplete   bool            // false before the first look-up, and if SeedsFunc has failed
}

// SilentSeeds returns the addresses of the seeds at which no member is up, and which have not responded since Open,
// sorted. A seed that does not resolve is listed as it was written. For a name with both IPv4 and IPv6 addresses, all
// those of one family are enough. isComplete is false before the seeds were looked up, and while SeedsFunc fails. A
// program that must not start a second cluster waits for a complete, empty list.
func (m *Members) SilentSeeds() (silent []string, isComplete bool) {
	up, _, _ := m.addrsByState()
	listening := m.Addr()

	m.mu.Lock()
	defer m.mu.Unlock()

	hasResponded := func(addr string) bool {
		parsed, err := netip.ParseAddrPort(addr)
		return m.seeds.hasResponded[addr] || err == nil && (parsed == listening || slices.Contains(up, parsed))
	}
	for _, addrs := range m.seeds.addrs {
		silent = append(silent, seedwait.Silent(addrs, listening, hasResponded)...)
	}

	slices.Sort(silent)
	hasNoSeeds := len(m.cfg.Seeds) == 0 && m.cfg.SeedsFunc == nil
	return slices.Compact(silent), m.seeds.isComplete || hasNoSeeds
}

func (m *Members) recordSeeds(seeds []string, resolved [][]netip.AddrPort, isComplete bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	next := seedLookup{addrs: make([][]string, len(seeds)), hasResponded: map[string]bool{}, isComplete: isComplete}
	for i, seed := range seeds {
		if len(resolved[i]) == 0 {
			next.addrs[i] = []string{seed}
		}
		for _, a := range resolved[i] {
			addr := a.String()
			next.addrs[i] = append(next.addrs[i], addr)
			next.hasResponded[addr] = m.seeds.hasResponded[addr]
		}
	}

	m.seeds = next
}

// recordResponse is for a seed whose member advertises another address, as behind a NAT.
func (m *Members) recordResponse(from netip.AddrPort) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if _, isSeed := m.seeds.hasResponded[from.String()]; isSeed {
		m.seeds.hasResponded[from.String()] = true
	}
}
