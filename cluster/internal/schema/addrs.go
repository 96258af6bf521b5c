package schema

import "net/netip"

// MaxFurtherAddrs bounds state.NodeAttributes.FurtherAddrs, of which all nodes may have to hear.
const MaxFurtherAddrs = 256

// IsFurtherAddr reports whether an address may be among them: it means the same on all machines.
func IsFurtherAddr(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }
