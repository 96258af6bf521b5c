package nft

import "strings"

// The kernel needs nothing in this file. It exists so that the nft tool can list our rules and load its listing again:
// otherwise a host that saves its rules with "nft list ruleset" gets a file that is empty or fails to load.
//
// Before version 1.1, nft aborts when a part of a key comes from a map. It also lists things that it cannot parse, such
// as a random number in a key. But it describes a register by the last expression whose destination starts there. So a
// rule first loads a decoy that nft can express, and then overwrites it with a write that starts one register earlier.

// Move copies a 32-bit register into a key, so that nft lists it as if decoy had loaded it. It also overwrites the
// registers before from and before to: load those afterwards. The two pairs must not overlap.
func Move(from, to Reg, decoy func(Reg) Expr) []Expr {
	return []Expr{
		LoadData(from-1, U32(0)),
		decoy(to),
		MaskBits(from-1, to-1, strings.Repeat("\xff", 8), strings.Repeat("\x00", 8)),
	}
}

// Mark loads the packet's mark. It is the decoy for our own numbers.
func Mark(to Reg) Expr { return LoadMeta(MetaMark, to) }

// MapGetIntoKey looks up a number in a map, and moves it into a key. It uses R14 and R15.
func MapGetIntoKey(set string, key, to Reg) []Expr {
	return append([]Expr{MapGet(set, key, R15)}, Move(R15, to, Mark)...)
}

// DecoyProtoMatch matches every packet, but is listed as a match of TCP: nft loads a rule that translates a port only
// after a match of a protocol with ports. It uses r and the register before.
func DecoyProtoMatch(r Reg) []Expr {
	return []Expr{
		LoadMeta(L4Proto, r),
		LoadData(r-1, U32(0)+string(Bytes(nil).Proto(ProtoTCP))),
		Compare(Eq, r, string([]byte{ProtoTCP})),
	}
}
