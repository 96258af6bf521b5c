package dns

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"
)

// reverseOrigins returns the zones under in-addr.arpa. or ip6.arpa. that cover a prefix (RFC 1035, section 3.5; RFC
// 3596). There is one if the prefix ends on a label boundary (8 bits for IPv4, 4 for IPv6), otherwise up to 128:
// 10.96.0.0/12 needs 96.10.in-addr.arpa. to 111.10.in-addr.arpa.
func reverseOrigins(p netip.Prefix) (names []string, err error) {
	step := 8
	if p.Addr().Is6() {
		step = 4
	}

	switch {
	case !p.IsValid():
		return nil, errors.New("not a valid prefix")
	case p != p.Masked():
		return nil, fmt.Errorf("%v has bits set beyond the prefix length", p)
	case p.Bits() == 0:
		return nil, fmt.Errorf("%v covers all addresses", p)
	}

	labels := (p.Bits() + step - 1) / step
	end := labels * step // number of address bits in the names
	for i := range 1 << (end - p.Bits()) {
		a := p.Addr().AsSlice()
		a[(end-1)/8] |= byte(i << ((8 - end%8) % 8))
		addr, _ := netip.AddrFromSlice(a)
		full, err := mdns.ReverseAddr(addr.String())
		if err != nil {
			return nil, err
		}
		all := mdns.SplitDomainName(full)
		names = append(names, strings.Join(all[len(all)-labels-2:], ".")+".")
	}

	return names, nil
}

// parseReverseName returns the prefix that a lower-case name under in-addr.arpa. or ip6.arpa. covers. A complete name
// yields a single address.
func parseReverseName(name []byte) (netip.Prefix, bool) {
	if rest, ok := bytes.CutSuffix(name, []byte(".in-addr.arpa.")); ok {
		var a [4]byte
		for n := range a {
			dot := bytes.LastIndexByte(rest, '.')
			a[n], ok = parseOctet(rest[dot+1:])
			if !ok {
				return netip.Prefix{}, false
			}
			if dot < 0 {
				return netip.PrefixFrom(netip.AddrFrom4(a), 8*(n+1)), true
			}
			rest = rest[:dot]
		}

		return netip.Prefix{}, false
	}

	rest, ok := bytes.CutSuffix(name, []byte("ip6.arpa."))
	if !ok || len(rest) == 0 || len(rest) > 64 || len(rest)%2 != 0 {
		return netip.Prefix{}, false
	}

	var a [16]byte
	for n := range len(rest) / 2 {
		digit := strings.IndexByte("0123456789abcdef", rest[len(rest)-2*n-2])
		if digit < 0 || rest[len(rest)-2*n-1] != '.' {
			return netip.Prefix{}, false
		}
		a[n/2] |= byte(digit) << (4 * (1 - n%2))
	}

	return netip.PrefixFrom(netip.AddrFrom16(a), 4*len(rest)/2), true
}

// appendAddrLabel appends the label of an endpoint that has no hostname: 10-1-2-3, or 2001-db8--1.
func appendAddrLabel(dst []byte, a netip.Addr) []byte {
	from := len(dst)
	dst = a.WithZone("").AppendTo(dst)
	if dst[from] == ':' { // ::1
		dst = slices.Insert(dst, from, '0')
	}
	if dst[len(dst)-1] == ':' {
		dst = append(dst, '0')
	}

	for i, c := range dst[from:] {
		if c == '.' || c == ':' {
			dst[from+i] = '-'
		}
	}

	return dst
}

// parseAddrLabel is the inverse of appendAddrLabel.
func parseAddrLabel(label []byte) (netip.Addr, bool) {
	if a, ok := parseOctets(label, '-'); ok {
		return netip.AddrFrom4(a), true
	}

	for _, c := range label {
		if (c < '0' || c > '9') && (c < 'a' || c > 'f') && c != '-' {
			return netip.Addr{}, false
		}
	}

	if bytes.Count(label, []byte("-")) < 2 {
		return netip.Addr{}, false
	}

	a, err := netip.ParseAddr(strings.ReplaceAll(string(label), "-", ":"))
	return a, err == nil && string(appendAddrLabel(nil, a)) == string(label)
}

// parseOctets parses four octets separated by sep.
func parseOctets(text []byte, sep byte) (a [4]byte, ok bool) {
	for i := range a {
		end := bytes.IndexByte(text, sep)
		if i == 3 {
			end = len(text)
		}
		if end < 0 {
			return a, false
		}

		a[i], ok = parseOctet(text[:end])
		if !ok || i == 3 {
			return a, ok
		}

		text = text[end+1:]
	}

	return a, false
}

// parseOctet parses a decimal number from 0 to 255 without leading zeros.
func parseOctet(text []byte) (byte, bool) {
	if len(text) == 0 || len(text) > 3 || len(text) > 1 && text[0] == '0' {
		return 0, false
	}

	n := 0
	for _, c := range text {
		if c < '0' || c > '9' {
			return 0, false
		}
		n = 10*n + int(c-'0')
	}

	return byte(n), n < 256
}

// canonicalName returns name in the form used for lookups: lower case, with the trailing dot, and with normalized
// escapes (RFC 1035, section 5.1). It returns "" if name is not a domain name.
func canonicalName(name string) string {
	var wire [255]byte
	n, err := mdns.PackDomainName(mdns.Fqdn(name), wire[:], 0, nil, false)
	if name == "" || err != nil {
		return ""
	}
	name, _, _ = mdns.UnpackDomainName(wire[:n], 0)
	return strings.ToLower(name)
}

// parentName removes the first label of name, which must not be the root.
func parentName(name string) string {
	i, _ := mdns.NextLabel(name, 0)
	return name[i:]
}

// isLowerDNSLabel reports whether s is a lower-case DNS label (RFC 1123): up to 63 letters, digits and inner hyphens.
func isLowerDNSLabel(s string) bool {
	if len(s) == 0 || len(s) > 63 || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}

	for i := range len(s) {
		c := s[i]
		if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
			return false
		}
	}

	return true
}
