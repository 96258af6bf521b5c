package discovery

import (
	"encoding/hex"
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// Replacements maps each temporary IPv6 address (RFC 8981) of the machine to a lasting one of the same network. The
// system prefers a temporary address as a source, and drops it after a day or so.
type Replacements map[netip.Addr]netip.Addr

// ReadReplacements returns those of this machine. Only Linux tells which addresses are temporary; elsewhere there are
// none.
func ReadReplacements() Replacements {
	table, _ := os.ReadFile("/proc/thread-self/net/if_inet6")
	return parseReplacements(string(table))
}

// Lasting returns the replacement of a, or a if it has none.
func (r Replacements) Lasting(a netip.Addr) netip.Addr {
	if lasting, ok := r[a]; ok {
		return lasting
	}
	return a
}

// parseReplacements reads lines of address, interface index, prefix length, scope, flags and interface name, in
// hexadecimal.
func parseReplacements(table string) Replacements {
	const temporary, unusable = 0x01, 0x08 | 0x20 // IFA_F_TEMPORARY; IFA_F_DADFAILED and IFA_F_DEPRECATED
	type entry struct {
		addr  netip.Addr
		link  string
		flags uint64
	}

	var all []entry
	for line := range strings.Lines(table) {
		if f := strings.Fields(line); len(f) == 6 {
			b, _ := hex.DecodeString(f[0])
			flags, err := strconv.ParseUint(f[4], 16, 32)
			if addr, ok := netip.AddrFromSlice(b); ok && err == nil {
				all = append(all, entry{addr, f[1], flags})
			}
		}
	}

	r := Replacements{}
	for _, t := range all {
		if t.flags&temporary == 0 {
			continue
		}

		network := netip.PrefixFrom(t.addr, 64) // temporary addresses exist for no other length
		for _, e := range all {
			best, has := r[t.addr]
			if e.link == t.link && e.flags&(temporary|unusable) == 0 && network.Contains(e.addr) &&
				(!has || e.addr.Less(best)) {
				r[t.addr] = e.addr
			}
		}
	}

	return r
}
