package service

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// AddrRange is the addresses from First to Last, both included. Unlike in a prefix, a pool allocates all of them. The
// text form is "192.0.2.100-192.0.2.250".
type AddrRange struct{ First, Last netip.Addr }

// ParseAddrRange parses the text form of a range. Spaces around the addresses are allowed.
func ParseAddrRange(text string) (AddrRange, error) {
	first, last, _ := strings.Cut(text, "-")

	var r AddrRange // an address that does not parse stays zero, which check reports
	r.First, _ = netip.ParseAddr(strings.TrimSpace(first))
	r.Last, _ = netip.ParseAddr(strings.TrimSpace(last))
	if err := r.check(); err != nil {
		return AddrRange{}, fmt.Errorf("service: the range %q %w", text, err)
	}

	return r, nil
}

func (r AddrRange) check() error {
	isPlain := func(a netip.Addr) bool { return a.IsValid() && !a.Is4In6() && a.Zone() == "" }
	switch {
	case !isPlain(r.First) || !isPlain(r.Last):
		return errors.New("must be two IP addresses, such as 192.0.2.100-192.0.2.250")
	case r.First.Is4() != r.Last.Is4():
		return errors.New("must have addresses of one family")
	case r.Last.Less(r.First):
		return errors.New("must not end before its first address")
	}
	return nil
}

// String returns the text form.
func (r AddrRange) String() string { return r.First.String() + "-" + r.Last.String() }

// MarshalText returns the text form, which is empty for the zero AddrRange.
func (r AddrRange) MarshalText() ([]byte, error) {
	if r == (AddrRange{}) {
		return nil, nil
	}
	return []byte(r.String()), nil
}

// UnmarshalText is the inverse of MarshalText.
func (r *AddrRange) UnmarshalText(text []byte) (err error) {
	*r = AddrRange{}
	if len(text) > 0 {
		*r, err = ParseAddrRange(string(text))
	}
	return err
}

func (r AddrRange) contains(a netip.Addr) bool {
	return a.Zone() == "" && !a.Less(r.First) && !r.Last.Less(a)
}

// prefixes returns the fewest prefixes that cover exactly a valid range, in order.
func (r AddrRange) prefixes() (all []netip.Prefix) {
	for at := r.First; at.IsValid() && !r.Last.Less(at); {
		p := netip.PrefixFrom(at, 0)
		for p != p.Masked() || r.Last.Less(lastAddrOf(p)) {
			p = netip.PrefixFrom(at, p.Bits()+1)
		}

		all = append(all, p)
		at = lastAddrOf(p).Next()
	}

	return all
}

// lastAddrOf takes a prefix without host bits.
func lastAddrOf(p netip.Prefix) netip.Addr {
	size := u128{lo: 1}.shiftLeft(p.Addr().BitLen() - p.Bits())
	return toU128(p.Addr()).plus(size).minus(u128{lo: 1}).toAddr(p.Addr().Is4())
}
