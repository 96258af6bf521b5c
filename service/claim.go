package service

import (
	"cmp"
	"fmt"
	"net/netip"
	"strconv"

	"github.com/clusterparts/clusterparts"
)

// Claim records that an owner holds one address, one prefix or one port. Exactly one of the three is set.
//
// The JSON form of a Claim is meant to be stored, and later releases read it.
type Claim struct {
	Owner  string       `json:"owner"`
	Addr   netip.Addr   `json:"addr,omitzero"`
	Prefix netip.Prefix `json:"prefix,omitzero"`
	Port   uint16       `json:"port,omitzero"`

	// Version is the version of the stored format; 0 means 1, the only version so far. Leave Version unset. A pool
	// rejects a claim of a version that it does not know, such as a claim that a later release wrote.
	Version int `json:"version,omitzero"`
}

// claimVersion is the newest format of a Claim that this release reads. testdata/claims-v1 says how to change it.
const claimVersion = 1

// Key identifies what is claimed: "10.0.0.1", "10.0.1.0/24" or "30080". A store that creates each claim under its key,
// only if the key is absent, never has two claims to the same value. If all its pools have the same PrefixBits, it has
// no overlapping claims either.
func (c Claim) Key() string {
	switch {
	case c.Addr.IsValid():
		return c.Addr.String()
	case c.Prefix.IsValid():
		return c.Prefix.String()
	}
	return strconv.Itoa(int(c.Port))
}

func checkOwner(owner string) error {
	if owner == "" {
		return &clusterparts.FieldError{Object: "Claim", Path: "owner", Reason: "must not be empty"}
	}
	return nil
}

func (c Claim) checkFields() error {
	bad := func(path, reason string) error {
		return &clusterparts.FieldError{Object: "Claim " + c.Key(), Path: path, Reason: reason}
	}

	n := boolToInt(c.Addr.IsValid()) + boolToInt(c.Prefix.IsValid()) + boolToInt(c.Port != 0)
	switch {
	case c.Version < 0 || c.Version > claimVersion:
		return bad("version", fmt.Sprintf("unknown format version %d; this release reads version %d",
			c.Version, claimVersion))
	case n != 1:
		return bad("", "must name exactly one address, prefix or port")
	case c.Addr.Is4In6() || c.Addr.Zone() != "":
		return bad("addr", "must be a plain IPv4 or IPv6 address")
	case c.Prefix.IsValid() && c.Prefix != c.Prefix.Masked():
		return bad("prefix", "must have no host bits")
	}

	return checkOwner(c.Owner)
}

func parseClaimKey(key string) (Claim, bool) {
	if a, err := netip.ParseAddr(key); err == nil {
		return Claim{Addr: a}, true
	}
	if p, err := netip.ParsePrefix(key); err == nil {
		return Claim{Prefix: p}, true
	}
	if n, err := strconv.ParseUint(key, 10, 16); err == nil && n > 0 {
		return Claim{Port: uint16(n)}, true
	}

	return Claim{}, false
}

// conflictWith returns a *TakenError unless h belongs to the claim's owner.
func (c Claim) conflictWith(h allocation) error {
	if h.owner.name == c.Owner {
		return nil
	}
	return c.takenBy(h)
}

func (c Claim) takenBy(h allocation) error {
	held := c
	held.Owner = h.owner.name
	return &TakenError{Asked: c, Held: held}
}

// firstAddr is the claim's key in Pool.addrs.
func (c Claim) firstAddr() netip.Addr {
	if c.Prefix.IsValid() {
		return c.Prefix.Addr()
	}
	return c.Addr
}

func compareClaims(a, b Claim) int {
	return cmp.Or(cmp.Compare(a.Owner, b.Owner), a.Addr.Compare(b.Addr), a.Prefix.Compare(b.Prefix),
		cmp.Compare(a.Port, b.Port))
}
