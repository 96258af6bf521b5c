package gateway

import (
	"cmp"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Rewrite changes the host and path that a backend is asked for. What is empty stays as it came, and so does the query.
type Rewrite struct {
	Host string // the Host header, with a port if wanted
	Path string // replaces the whole path

	// Prefix replaces the prefix that matched; "/" removes it. All of the route's Matches must be by Prefix.
	Prefix string
}

// Redirect answers with another location. What is empty stays as in the request, and so does the query.
type Redirect struct {
	Status int    // 301, 302, 303, 307 or 308; default 302
	Scheme string // "http" or "https"
	Host   string
	Port   uint16 // default: that of Scheme if it is set, else the listener's

	Path, Prefix string // as in [Rewrite]
}

// changes is what a route or a backend changes in the requests that it passes on, and in their responses.
type changes struct {
	request, response *headerChanges
	rewrite           *rewrite // nil: none
}

type rewrite struct {
	host string
	pathChange
}

// pathChange holds normal paths.
type pathChange struct{ path, prefix string }

type redirect struct {
	Redirect
	change pathChange
}

func (c *compiler) compileChanges(request, response *HeaderChanges, spec *Rewrite, matches []Match) changes {
	all := changes{request: c.compileHeaderChanges("RequestHeaders", request), response: c.compileHeaderChanges("ResponseHeaders", response)}
	if spec != nil {
		defer c.prefixFaults(len(c.Faults), "Rewrite", noIndex)
		if spec.Host != "" && !isAuthority(spec.Host) {
			c.Add("Host", `must be "host" or "host:port"`)
		}
		all.rewrite = &rewrite{spec.Host, c.compilePathChange(spec.Path, spec.Prefix, matches)}
	}
	return all
}

// isAuthority reports whether s can be a Host header.
func isAuthority(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host, port, _ = net.SplitHostPort(s + ":80")
	}
	_, err = strconv.ParseUint(port, 10, 16)
	return err == nil && isHostName(strings.ToLower(strings.TrimSuffix(host, ".")))
}

func (c *compiler) compilePathChange(path, prefix string, matches []Match) (change pathChange) {
	if path != "" {
		change.path = c.checkPath("Path", path)
	}
	if prefix == "" {
		return change
	}
	change.prefix = c.checkPath("Prefix", prefix)
	if path != "" {
		c.Add("Prefix", "cannot be combined with Path")
	}
	if slices.ContainsFunc(matches, func(m Match) bool { return m.Path != "" || m.Regexp != "" }) {
		c.Add("Prefix", "needs a route that matches only by Prefix")
	}
	return change
}

// changePath returns what becomes of a raw path that m has matched. What follows a prefix stays byte for byte.
func (c pathChange) changePath(raw string, m *matcher) string {
	if c.prefix == "" {
		return cmp.Or(c.path, raw)
	}
	return cmp.Or(strings.TrimRight(c.prefix, "/")+trimSegments(raw, strings.Count(m.path, "/")), "/")
}

func (c *compiler) compileRedirect(spec *Redirect, matches []Match) *redirect {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Redirect", noIndex)
	r := &redirect{*spec, c.compilePathChange(spec.Path, spec.Prefix, matches)}
	if r.Status = cmp.Or(r.Status, http.StatusFound); !slices.Contains([]int{301, 302, 303, 307, 308}, r.Status) {
		c.Add("Status", "must be 301, 302, 303, 307 or 308")
	}
	if r.Scheme != "" && r.Scheme != "http" && r.Scheme != "https" {
		c.Add("Scheme", `must be "http" or "https"`)
	}
	if r.Host != "" && !isHostName(strings.ToLower(r.Host)) {
		c.Add("Host", "must be a host name without a port")
	}
	return r
}

func defaultPort(scheme string) uint16 {
	if scheme == "https" {
		return 443
	}
	return 80
}

func (r *redirect) send(x *exchange) {
	scheme, host, port := cmp.Or(r.Scheme, x.scheme), cmp.Or(r.Host, x.host), r.Port
	if host == "" {
		x.sendRefusal(&refusal{http.StatusBadRequest, "the request names no host to redirect to"})
		return
	}
	if port == 0 && r.Scheme == "" {
		port = x.publicPort()
	}
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if port != 0 && port != defaultPort(scheme) {
		host += ":" + strconv.Itoa(int(port))
	}
	location := scheme + "://" + host + r.change.changePath(x.path, x.matcher)
	if query := x.request.URL.RawQuery; query != "" {
		location += "?" + query
	}
	x.out.Header()["Location"] = []string{location}
	x.out.WriteHeader(r.Status)
}
