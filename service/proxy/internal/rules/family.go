package rules

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Family is a group of sets and chains: those of an IP family, or their variant for external clients.
type Family struct {
	*nft.IPFamily
	Number   uint32  // in class IDs
	Suffix   string  // of names; unlike that of IPFamily, it ends in "out" for an external variant
	Base     *Family // V4 or V6 for an external variant, else nil
	valueReg nft.Reg // where a value from the services or slots map starts
}

// The families for all clients, and their variants for external clients.
var (
	V4 = &Family{IPFamily: nft.IPv4, Number: 4, Suffix: nft.IPv4.Suffix, valueReg: nft.R8}
	V6 = &Family{IPFamily: nft.IPv6, Number: 6, Suffix: nft.IPv6.Suffix, valueReg: nft.R2}

	V4External, V6External = V4.externalVariant(), V6.externalVariant()
	Families               = []*Family{V4, V6, V4External, V6External}
)

// FamilyOf returns V4 or V6.
func FamilyOf(a netip.Addr) *Family {
	if a.Is4() {
		return V4
	}
	return V6
}

func (f *Family) externalVariant() *Family {
	o := *f
	o.Number, o.Suffix, o.Base = 10+f.Number, f.Suffix+"out", f
	return &o
}

// base returns V4 or V6, also for an external variant.
func (f *Family) base() *Family {
	if f.Base != nil {
		return f.Base
	}
	return f
}

// loadFrontendKey loads (VIP . protocol . port) into Words+2 registers from at on.
func (f *Family) loadFrontendKey(at nft.Reg) []nft.Expr {
	return []nft.Expr{f.DstAddr(at), nft.LoadMeta(nft.L4Proto, at+f.Words), nft.DstPort(at + f.Words + 1)}
}

// loadOriginalKey loads the frontend's key at R0 for a connection that is translated already. It uses R6 and R7. nft
// cannot load a listing with "ct original proto-dst" in a key, so the port is moved behind a decoy.
func (f *Family) loadOriginalKey() []nft.Expr {
	port := []nft.Expr{nft.LoadCt(nft.CtDstPort, nft.R7)}
	return nft.Concat(port, nft.Move(nft.R7, f.Words+1, nft.DstPort), []nft.Expr{
		nft.LoadMeta(nft.L4Proto, f.Words), f.OriginalDstAddr(nft.R0),
	})
}
