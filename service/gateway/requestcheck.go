package gateway

import (
	"net/http"
	"net/netip"
	"strings"
)

// checkRequestLine refuses what net/http lets through and a backend could read in another way than the routes do. Its
// HTTP/2 server takes any text for a method or an authority, and keeps a Host header beside the latter, which is
// removed here.
func checkRequestLine(r *http.Request, path string) *refusal {
	for _, host := range r.Header["Host"] {
		if !strings.EqualFold(host, r.Host) {
			return errBadHost
		}
	}

	delete(r.Header, "Host")
	switch {
	case r.Method == http.MethodConnect:
		return errConnect
	case !isToken(r.Method) || r.Method != strings.ToUpper(r.Method): // some servers take "get" for GET
		return errBadMethod
	case !isRequestHost(r.Host):
		return errBadHost
	case r.URL.Opaque != "" || strings.Contains(path, "#") || strings.Contains(r.URL.RawQuery, "#"):
		return errNotAPath
	}

	return nil
}

// isRequestHost reports whether host is empty, or a name or an address that may have a port.
func isRequestHost(host string) bool {
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		if strings.TrimLeft(host[i+1:], "0123456789") != "" {
			return false
		}
		host = host[:i]
	}

	if len(host) > 2 && host[0] == '[' && host[len(host)-1] == ']' {
		addr, err := netip.ParseAddr(host[1 : len(host)-1])
		return err == nil && addr.Is6() && addr.Zone() == ""
	}

	for i := range len(host) {
		if b := host[i]; (b|0x20 < 'a' || b|0x20 > 'z') && (b < '0' || b > '9') && b != '-' && b != '.' && b != '_' {
			return false
		}
	}

	return true
}
