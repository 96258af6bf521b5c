package gateway

import (
	"iter"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

func (g *Gateway) isTrustedProxy(addr netip.Addr) bool {
	return slices.ContainsFunc(g.trustedProxies, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// believeProxy takes the client and the scheme from the headers of a trusted proxy. Most proxies write one kind of
// header and pass the other on as the client has sent it, so the kinds are never mixed.
func (x *exchange) believeProxy() {
	h := x.request.Header
	if x.gateway.forwardedOnly || h["X-Forwarded-For"] == nil && h["Forwarded"] != nil {
		for name := range h {
			if name != "Forwarded" && isProxyHeader(name) {
				delete(h, name)
			}
		}

		x.translateForwarded()
	} else {
		delete(h, "Forwarded")
	}

	// From the right, up to the first address that is not a trusted proxy's. What stands further left is that client's
	// own claim.
	hops := 0
	for _, hop := range slices.Backward(slices.Collect(headerElements(h["X-Forwarded-For"]))) {
		addr := parseAddr(hop)
		if !addr.IsValid() || !x.gateway.isTrustedProxy(x.client) {
			break
		}
		x.client, hops = addr, hops+1
	}

	if h["X-Forwarded-For"] != nil {
		delete(h, "X-Real-Ip") // it may be the client's too
	}

	// Where each proxy has added its own, that of the one which the client has connected to counts.
	if schemes := slices.Collect(headerElements(h["X-Forwarded-Proto"])); len(schemes) > 0 {
		if scheme := httpScheme(schemes[max(0, len(schemes)-max(1, hops))]); scheme != "" {
			x.scheme, h["X-Forwarded-Proto"] = scheme, []string{scheme}
		}
	}
}

// httpScheme returns "http", "https", or "" for a scheme that is neither.
func httpScheme(scheme string) string {
	switch strings.ToLower(scheme) {
	case "http", "ws":
		return "http"
	case "https", "wss":
		return "https"
	}
	return ""
}

// translateForwarded writes what trusted proxies have said in Forwarded (RFC 7239) as X-Forwarded-For, -Proto and
// -Host. It removes the elements further left, which are the client's own.
func (x *exchange) translateForwarded() {
	h := x.request.Header
	var hops, believed []string
	var scheme, host string
	for element := range splitBackward(strings.Join(h["Forwarded"], ","), ',') {
		believed = append(believed, element)

		var addr netip.Addr
		for pair := range splitBackward(element, ';') {
			name, value, _ := strings.Cut(pair, "=")
			value = strings.Trim(value, `"`)
			switch strings.ToLower(name) {
			case "for":
				addr = parseNodeAddr(value)
			case "proto":
				scheme = httpScheme(value)
			case "host":
				host = value
			}
		}

		if addr.IsValid() {
			hops = append(hops, addr.String())
		}
		if !x.gateway.isTrustedProxy(addr) {
			break
		}
	}

	delete(h, "Forwarded")
	slices.Reverse(believed)
	if len(believed) > 0 {
		h["Forwarded"] = []string{strings.Join(believed, ", ")}
	}

	slices.Reverse(hops)
	if len(hops) > 0 {
		h["X-Forwarded-For"] = []string{strings.Join(hops, ", ")}
	}
	if scheme != "" {
		h["X-Forwarded-Proto"] = []string{scheme}
	}
	if host != "" && isRequestHost(host) {
		h["X-Forwarded-Host"] = []string{host}
	}
}

// parseNodeAddr returns the address in a node of RFC 7239 section 6, or the zero value if it is unknown or hidden.
func parseNodeAddr(node string) netip.Addr {
	end := ":"
	if strings.HasPrefix(node, "[") {
		node, end = node[1:], "]"
	}
	node, _, _ = strings.Cut(node, end)
	return parseAddr(node)
}

// splitBackward yields the parts of a list that has quoted strings, from the last, without empty ones. Read from the
// left, a quote that the client has left open would swallow what the proxies have added.
func splitBackward(list string, separator byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		end, isQuoted := len(list), false
		for i := end - 1; i >= -1; i-- {
			switch {
			case i < 0 || list[i] == separator && !isQuoted:
				if part := strings.TrimSpace(list[i+1 : end]); part != "" && !yield(part) {
					return
				}
				end = i
			case list[i] == '"' && (!isQuoted || i == 0 || list[i-1] != '\\'):
				isQuoted = !isQuoted
			}
		}
	}
}

// extendForwarded adds the gateway's own hop to a trusted proxy's Forwarded header.
func extendForwarded(r *http.Request, peer netip.Addr) {
	node, scheme := peer.String(), "http"
	if !peer.IsValid() {
		node = "unknown"
	} else if peer.Is6() {
		node = `"[` + node + `]"`
	}

	if r.TLS != nil {
		scheme = "https"
	}

	element := "for=" + node + ";proto=" + scheme
	if r.Host != "" {
		element += `;host="` + r.Host + `"` // checkRequestLine has left nothing to escape
	}

	r.Header["Forwarded"] = []string{strings.Join(r.Header["Forwarded"], ", ") + ", " + element}
}
