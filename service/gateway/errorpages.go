package gateway

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
)

// ErrorPages replaces a route's answers that have certain statuses, as nginx's error_page does: the answers of its
// Backends, and the answers that the gateway gives for the route, such as 403 by Access or 504 after a timeout.
// ErrorPages does not replace what a Handler or an Aggregate has written, nor the answers to gRPC calls or to requests
// beyond Limits.Requests. Of the original answer, only WWW-Authenticate stays.
type ErrorPages struct {
	Statuses []int // 400 to 599; at least one

	// Backend produces the error pages, and the status of its answer goes to the client. The backend is also asked
	// about requests that Access or Auth has refused. The backend gets the request's method, query and headers, but no
	// body. The path is "/", unless the backend has a Rewrite of the path. The gateway adds these headers: X-Code (the
	// status), X-Format (the request's Accept), X-Original-URI and X-Request-ID. The route's timeouts begin anew for
	// this request.
	//
	// Default, and if the backend gives no answer: the original status with its standard text.
	Backend *Backend

	KeepBackends bool // the answers of the route's Backends pass, and only the gateway's own are replaced
}

type errorPages struct {
	statuses     []int
	backend      *backend // nil: none
	keepBackends bool
}

func (c *compiler) compileErrorPages(spec *ErrorPages) *errorPages {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "ErrorPages", noIndex)

	if len(spec.Statuses) == 0 {
		c.Add("Statuses", "must not be empty")
	}

	for i, status := range spec.Statuses {
		if status < 400 || status > 599 {
			c.Add(element("Statuses", i), "must be 400 to 599")
		}
	}

	pages := &errorPages{statuses: slices.Clone(spec.Statuses), keepBackends: spec.KeepBackends}
	if spec.Backend != nil {
		defer c.prefixFaults(len(c.Faults), "Backend", noIndex)
		service, rewrite := *spec.Backend, *cmp.Or(spec.Backend.Rewrite, &Rewrite{})
		if rewrite.Prefix != "" || service.FastCGI != nil {
			c.Add("", "Rewrite.Prefix and FastCGI are not for ErrorPages")
		}

		service.Rewrite = &rewrite
		if rewrite.Prefix == "" && rewrite.Target == "" {
			rewrite.Path = cmp.Or(rewrite.Path, "/")
		}

		pages.backend = new(c.compileBackend(&service, nil, streamKind{}))
	}

	return pages
}

// hasErrorPage reports whether an answer with that status is replaced.
func (x *exchange) hasErrorPage(status int) bool {
	return x.route != nil && x.route.errorPages != nil && !x.isGRPC &&
		slices.Contains(x.route.errorPages.statuses, status)
}

// replaceAnswer closes a backend's answer, and sends a page in its place.
func (x *exchange) replaceAnswer(a *answer) {
	status := a.StatusCode
	if status == http.StatusUnauthorized {
		for _, challenge := range a.Header["Www-Authenticate"] {
			x.response.addHeader("Www-Authenticate", challenge)
		}
	}

	a.Close()
	if !x.trySendErrorPage(status) {
		x.sendStatusText(status)
	}
}

// maybeReplaceRefusal reports whether a page has been sent in the place of a refusal.
func (x *exchange) maybeReplaceRefusal(r *refusal) bool {
	if !x.hasErrorPage(r.status) || r == errOverloaded || r == errPanic {
		return false
	}
	x.reason, x.response.refusedWith = r.reason, r.status
	return x.trySendErrorPage(r.status)
}

// trySendErrorPage returns false if nothing has been sent.
func (x *exchange) trySendErrorPage(status int) bool {
	b := x.route.errorPages.backend
	if b == nil {
		return false
	}

	ctx, ok := x.watchdog.watchAnew(x.ctx)
	if !ok || x.gateway.ctx.Err() != nil {
		return false
	}

	x.ctx = ctx
	x.applyTimeouts()

	c, refused := x.newCall(b, x.headerForErrorPage(status))
	if refused != nil {
		return false
	}

	c.body, c.upgrade, c.retry = nil, "", nil
	a, refused := c.sendWithRetries(x.ctx)
	if refused != nil {
		return false
	}
	defer a.Close()

	x.response.backendChanges = b.changes.response
	if refused := x.relayAnswer(a); refused != nil && x.response.status != 0 {
		x.reason, x.isBroken = refused.reason, true
	}

	return x.response.status != 0
}

// headerForErrorPage cannot count on any step of the route: the request may have been refused before it.
func (x *exchange) headerForErrorPage(status int) http.Header {
	h := x.request.Header.Clone()
	own := map[string]string{
		"X-Code":          strconv.Itoa(status),
		"X-Format":        firstValue(h, "Accept"),
		"X-Original-Uri":  x.path + x.queryAfter("?"),
		"X-Request-Id":    cmp.Or(firstValue(h, "X-Request-Id"), newRequestID()),
		"X-Forwarded-For": "",
	}
	if x.client.IsValid() {
		own["X-Forwarded-For"] = x.client.String()
	}

	isRemoved := func(name string) bool {
		switch name {
		case "Expect", "Range", "If-Range", "If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since":
			// Not about the page.
			return true
		}
		_, isOwn := own[name]
		return isOwn || x.route.vouchesFor(name)
	}

	maps.DeleteFunc(h, func(name string, _ []string) bool { return isRemoved(name) || isDisguised(name, isRemoved) })
	x.route.access.removePassword(h)
	for name, value := range own {
		if value != "" {
			h[name] = []string{value}
		}
	}

	return h
}
