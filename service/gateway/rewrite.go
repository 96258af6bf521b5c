package gateway

import (
	"cmp"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Rewrite changes the host and path that a backend is asked for. An empty field leaves its part of the request
// unchanged. The query is not changed, except by Target.
type Rewrite struct {
	Host string // the Host header, with a port if wanted
	Path string // replaces the whole path

	// Prefix replaces the prefix that matched; "/" removes the prefix. All of the route's Matches must be by Prefix.
	Prefix string

	// Target replaces both path and query, instead of Path and Prefix: "/v2/$1$is_args$args". A leading "/" is added if
	// the result has none. A request for which the path would have a dot segment gets 400.
	Target Template

	Headers *TemplateHeaders // set after all other changes of headers
}

// Redirect answers with another location. For an empty field, the location has the request's value. The location keeps
// the request's query.
type Redirect struct {
	Status int    // 301, 302, 303, 307 or 308; default 302
	Scheme string // "http" or "https"
	Host   string
	Port   uint16 // default: that of Scheme if it is set, else the listener's

	Path, Prefix string // as in [Rewrite]

	URL Template // the whole location, instead of all fields but Status
}

// changes is what a route or a backend changes in the requests that it passes on, and in their responses.
type changes struct {
	request, response *headerChanges
	rewrite           *rewrite // nil: none
	fastCGI           *FastCGI // of a backend; nil: it speaks HTTP
}

type rewrite struct {
	host string
	pathChange
	target  Template
	headers TemplateHeaders
}

// pathChange holds normal paths.
type pathChange struct{ path, prefix string }

type redirect struct {
	Redirect
	change pathChange
}

func (c *compiler) compileChanges(request, response *HeaderChanges, spec *Rewrite, matches []Match) changes {
	all := changes{
		request:  c.compileHeaderChanges("RequestHeaders", request),
		response: c.compileHeaderChanges("ResponseHeaders", response),
	}
	if spec != nil {
		defer c.prefixFaults(len(c.Faults), "Rewrite", noIndex)
		if spec.Host != "" && !isAuthority(spec.Host) {
			c.Add("Host", `must be "host" or "host:port"`)
		}

		all.rewrite = &rewrite{
			host:       spec.Host,
			pathChange: c.compilePathChange(spec.Path, spec.Prefix, matches),
			target:     spec.Target,
		}

		c.checkURLTemplate("Target", spec.Target)
		if spec.Target != "" && spec.Path+spec.Prefix != "" {
			c.Add("Target", "cannot be combined with Path or Prefix")
		}
		if spec.Headers != nil {
			all.rewrite.headers = c.compileTemplateHeaders("Headers", *spec.Headers)
		}
	}

	return all
}

// applyTo changes a request on its way out.
func (r *rewrite) applyTo(out *outbound, x *exchange) *refusal {
	out.host, out.path = cmp.Or(r.host, out.host), r.changePath(x.path, x.matcher)
	if r.target != "" {
		out.path, out.query, out.hasQuery = strings.Cut(r.target.expandURL(x), "?")
		if !strings.HasPrefix(out.path, "/") {
			out.path = "/" + out.path
		}
		if isUnsafePath(normalizePath(out.path)) { // "/static(.*)" to "/files/$1", asked for "/static../key"
			return errDotSegment
		}
	}

	r.headers.applyTo(out.header, x)
	return nil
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
	if slices.ContainsFunc(matches, func(m Match) bool { return m.Prefix == "" && m.countPaths() > 0 }) {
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
	r.Status = cmp.Or(r.Status, http.StatusFound)
	if !slices.Contains([]int{301, 302, 303, 307, 308}, r.Status) {
		c.Add("Status", "must be 301, 302, 303, 307 or 308")
	}
	if r.Scheme != "" && r.Scheme != "http" && r.Scheme != "https" {
		c.Add("Scheme", `must be "http" or "https"`)
	}

	if r.Host != "" && !isHostName(strings.ToLower(r.Host)) {
		c.Add("Host", "must be a host name without a port")
	}

	c.checkURLTemplate("URL", r.URL)
	if r.URL != "" && *spec != (Redirect{Status: spec.Status, URL: spec.URL}) {
		c.Add("URL", "cannot be combined with other fields than Status")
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
	if r.URL != "" {
		x.out.Header()["Location"] = []string{r.URL.expandURL(x)}
		x.out.WriteHeader(r.Status)
		return
	}

	scheme, host, port := cmp.Or(r.Scheme, x.scheme), cmp.Or(r.Host, x.host), r.Port
	if host == "" {
		x.sendRefusal(&refusal{http.StatusBadRequest, "the request names no host to redirect to"})
		return
	}

	if port == 0 && r.Scheme == "" {
		port = x.publicPort()
	}

	host = bracketIPv6(host)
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
