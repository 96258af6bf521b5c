package gateway

import (
	"cmp"
	"net/netip"
)

// RequestKey says which requests belong together, for limits and for hashing. At most one field is set.
type RequestKey struct {
	// Address is the client's address, as found behind trusted proxies. For IPv6 the key is the address's /64, since
	// one host has the whole prefix, except behind NAT64.
	Address  bool
	Consumer bool   // as Auth found it
	Header   string // the first value of this header
	Cookie   string // the value of this cookie

	Template Template // what this expands to
}

func (c *compiler) compileRequestKey(field string, k RequestKey) RequestKey {
	count := 0
	for _, isSet := range [...]bool{k.Address, k.Consumer, k.Header != "", k.Cookie != "", k.Template != ""} {
		if isSet {
			count++
		}
	}

	if count > 1 {
		c.Add(field, "must have at most one of Address, Consumer, Header, Cookie and Template")
	}

	c.checkTemplate(field+".Template", k.Template)
	if k.Header != "" {
		k.Header = c.checkHeaderName(field+".Header", k.Header)
	}
	if k.Cookie != "" && !isToken(k.Cookie) {
		c.Add(field+".Cookie", "must be the name of a cookie")
	}

	return k
}

// valueIn returns the key of a request, or "" if it has none.
func (k RequestKey) valueIn(x *exchange) (value string) {
	switch {
	case k.Address && x.client.Is4():
		value = x.clientText()
	case k.Address:
		value = addressKey(x.client)
	case k.Consumer:
		value = x.consumerName()
	case k.Header == "Host":
		value = x.host
	case k.Header != "":
		value = firstValue(x.request.Header, k.Header) // as most servers read it; a second must not make a new key
	case k.Cookie != "":
		value, _ = cookieValue(x.request.Header, k.Cookie)
	case k.Template != "":
		value = k.Template.expandText(x)
	}

	return value
}

// In these ranges one /64 has the addresses of many IPv4 hosts (RFC 6052, RFC 8215).
var nat64, localNAT64 = netip.MustParsePrefix("64:ff9b::/96"), netip.MustParsePrefix("64:ff9b:1::/48")

func addressKey(addr netip.Addr) string {
	if nat64.Contains(addr) {
		bytes := addr.As16()
		addr = netip.AddrFrom4([4]byte(bytes[12:]))
	}
	if addr.Is6() && !localNAT64.Contains(addr) {
		return netip.PrefixFrom(addr, 64).Masked().String()
	}
	return addr.String()
}

// hashOfKey returns what acquireEndpoint takes.
func hashOfKey(value string) uint64 {
	if value == "" {
		return 0
	}
	return hashText(value)
}

// String describes the key: "address", "consumer", "header NAME", "cookie NAME", a template or "all".
func (k RequestKey) String() string {
	switch {
	case k.Address:
		return "address"
	case k.Consumer:
		return "consumer"
	case k.Header != "":
		return "header " + k.Header
	case k.Cookie != "":
		return "cookie " + k.Cookie
	}

	return cmp.Or(string(k.Template), "all")
}
