package gateway

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"strconv"
)

// ExternalAuth asks another service about each request, as nginx's auth_request does. The service gets the request's
// headers and no body. Status 200 to 299 admits the request; 401 and 403 go to the client; any other status, or no
// answer, gives 500. The cookies that the service sets reach the client, unless the service answers 403 or fails.
type ExternalAuth struct {
	// Backend is the service. Its Rewrite says which host and path are asked for, and with which further headers.
	// Default: the host and path of the request.
	Backend Backend

	Method string // default GET

	// Headers are copied from the service's answer to an admitted request. Whatever the client has sent under these
	// names is removed, also if the request is admitted without the service.
	Headers []string

	SignIn Template // a URL to redirect to with 302, instead of answering 401
}

type externalAuth struct {
	backend backend
	method  string
	headers []string // canonical
	signIn  Template
}

var errAuthService = &refusal{http.StatusInternalServerError, "asking the service of ExternalAuth"}

// maxAuthAnswer is how much of an answer's body is read, only to keep the connection usable.
const maxAuthAnswer = 16 << 10

func (c *compiler) compileExternalAuth(spec *ExternalAuth) *externalAuth {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "External", noIndex)

	faults, service := len(c.Faults), spec.Backend // it gets a Rewrite, so that the route's does not apply
	service.Rewrite = cmp.Or(service.Rewrite, &Rewrite{})
	if service.Rewrite.Prefix != "" || service.FastCGI != nil {
		c.Add("", "Rewrite.Prefix and FastCGI are not for ExternalAuth")
	}

	e := &externalAuth{
		backend: c.compileBackend(&service, nil, streamKind{}),
		method:  cmp.Or(spec.Method, http.MethodGet),
		signIn:  spec.SignIn,
	}

	c.prefixFaults(faults, "Backend", noIndex)
	if !isToken(e.method) || e.method == http.MethodConnect {
		c.Add("Method", "must be an HTTP method")
	}

	for i, name := range spec.Headers {
		e.headers = append(e.headers, c.checkChangeableHeader(element("Headers", i), name))
	}

	c.checkURLTemplate("SignIn", e.signIn)
	return e
}

// trustsHeader accepts a nil receiver, as does removeTrustedHeaders.
func (e *externalAuth) trustsHeader(name string) bool {
	return e != nil && slices.Contains(e.headers, name)
}

func (e *externalAuth) removeTrustedHeaders(h http.Header) {
	for name := range h {
		if e.trustsHeader(name) || isDisguised(name, e.trustsHeader) {
			delete(h, name)
		}
	}
}

func (e *externalAuth) askService(x *exchange) *refusal {
	header := x.request.Header.Clone()
	delete(header, "Expect")
	if x.isGRPC {
		delete(header, "Content-Type") // or a server for both would take it for a call
	}

	c, refused := x.newCall(&e.backend, header)
	if refused != nil {
		return refused
	}

	c.method, c.body, c.upgrade, c.isGRPC, c.retry = e.method, nil, "", false, nil
	a, refused := c.sendWithRetries(x.ctx)
	if refused != nil {
		return errAuthService.withCause(refused)
	}
	defer a.Close()

	if a.ContentLength > 0 && a.ContentLength <= maxAuthAnswer {
		io.Copy(io.Discard, a) //nolint:errcheck // the status is the answer
	}

	x.watchdog.noteProgress()
	passOn := func(name string) {
		for _, value := range a.Header[name] {
			x.response.addHeader(name, value)
		}
	}

	switch status := a.StatusCode; {
	case status >= 200 && status < 300:
		passOn("Set-Cookie")
		e.removeTrustedHeaders(x.request.Header)
		for _, name := range e.headers {
			if len(a.Header[name]) > 0 {
				x.request.Header[name] = a.Header[name]
			}
		}
		return nil
	case status == http.StatusUnauthorized && e.signIn != "":
		passOn("Set-Cookie")
		x.response.addHeader("Location", e.signIn.expandURL(x))
		return &refusal{http.StatusFound, "sent to sign in by ExternalAuth"}
	case status == http.StatusUnauthorized:
		passOn("Set-Cookie")
		passOn("Www-Authenticate")
	case status != http.StatusForbidden:
		return &refusal{errAuthService.status, errAuthService.reason + ": status " + strconv.Itoa(status)}
	}

	return &refusal{a.StatusCode, "denied by ExternalAuth"}
}
