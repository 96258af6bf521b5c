package gateway

import (
	"bytes"
	"cmp"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Access guards a route by the properties and the origin of a request. Unlike [Auth], Access needs no consumers and
// gives the request no identity. A route may have both. The fields that are set are checked in their order, and the
// zero value admits all requests.
type Access struct {
	// HTTPSOnly redirects a plain HTTP request to port 443, with status 308. The scheme that a trusted proxy reports is
	// believed.
	HTTPSOnly bool

	Certificate *CertificateCheck

	// Deny and Allow filter clients by their address, as found behind trusted proxies. A client in Deny gets 403. If
	// Allow is not empty, a client outside Allow gets 403 too.
	Deny, Allow []netip.Prefix

	// InFlight is how many requests one address may have in flight; more requests get 429. Routes with the same
	// InFlightName share one count. Default: no limit, and each route has its own count.
	InFlight     int
	InFlightName string

	// Unlimited are the clients that are exempt from InFlight, and from those of Route.RateLimits that are checked
	// before Auth.
	Unlimited []netip.Prefix

	// Passwords holds password hashes, as in [Consumer], by user name. A request must present one of the passwords by
	// basic authentication, or gets 401. The backend does not get the header Authorization. An empty map that is not
	// nil admits nobody.
	Passwords map[string]string
	Realm     string // as in [Auth]

	External *ExternalAuth

	// SatisfyAny admits a request that passes any one of three checks, instead of all three: Allow and Deny, Passwords,
	// and External.
	SatisfyAny bool
}

// CertificateCheck requires a client certificate that the listener has verified with its ClientCAs. A request without
// such a certificate gets 400. The check is meant for a listener with ClientOptional, which lets such a request reach
// the route.
type CertificateCheck struct {
	Optional   bool // a client may have no certificate
	Unverified bool // it may have one that fails the verification

	// Intermediates is how many certificates may stand between the client's certificate and a CA. Default: any number.
	Intermediates int

	// Subject is an expression in RE2 syntax that must be found in the certificate's subject, written as in RFC 2253. A
	// request without such a certificate gets 403.
	Subject string

	ErrorPage Template // a URL to redirect to with 302, instead of answering 400

	Headers TemplateHeaders // set in an admitted request, to tell ExternalAuth and the backend about the certificate
}

// access is a compiled Access.
type access struct {
	Access
	subject   *regexp.Regexp
	described TemplateHeaders // of the certificate
	external  *externalAuth
	decoyHash string // checked for unknown users, so that they take as long as known ones
}

var (
	errPlainText       = &refusal{http.StatusPermanentRedirect, "the route is for HTTPS only"}
	errAddressDenied   = &refusal{http.StatusForbidden, "the client's address is not allowed"}
	errNoClientCert    = &refusal{http.StatusBadRequest, "no valid client certificate"}
	errSubjectDenied   = &refusal{http.StatusForbidden, "the subject of the client's certificate does not fit"}
	errTooManyInFlight = &refusal{http.StatusTooManyRequests, "the client is at Access.InFlight"}
)

func (c *compiler) compileAccess(spec *Access) *access {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Access", noIndex)

	a := &access{Access: *spec, external: c.compileExternalAuth(spec.External)}
	a.Deny, a.Allow, a.Unlimited =
		c.checkRanges("Deny", a.Deny), c.checkRanges("Allow", a.Allow), c.checkRanges("Unlimited", a.Unlimited)
	a.Passwords, a.External = maps.Clone(a.Passwords), nil
	checkQuantity(c, "InFlight", a.InFlight)

	for _, user := range slices.Sorted(maps.Keys(a.Passwords)) {
		a.decoyHash = a.Passwords[user]
		if strings.Contains(user, ":") || !isPasswordHash(a.decoyHash) {
			c.Add("Passwords["+user+"]", "must be "+hashFormats+`, of a user without ":" in the name`)
		}
	}

	if !isHeaderValue(a.Realm) {
		c.Add("Realm", "must not contain control characters")
	}

	if check := spec.Certificate; check != nil {
		a.Certificate, a.subject = new(*check), c.compileSearch("Certificate.Subject", check.Subject)
		a.Certificate.Headers = maps.Clone(check.Headers)
		checkQuantity(c, "Certificate.Intermediates", check.Intermediates)
		c.checkURLTemplate("Certificate.ErrorPage", check.ErrorPage)
		a.described = c.compileTemplateHeaders("Certificate.Headers", check.Headers)
	}

	return a
}

// checkRanges returns a copy in which IPv4 is not mapped to IPv6, as in the addresses of clients.
func (c *compiler) checkRanges(field string, ranges []netip.Prefix) []netip.Prefix {
	ranges = slices.Clone(ranges)
	for i, p := range ranges {
		if !p.IsValid() {
			c.Add(element(field, i), "must be a valid prefix")
		} else if p.Addr().Is4In6() && p.Bits() >= 96 {
			ranges[i] = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
		}
	}
	return ranges
}

func isInRanges(addr netip.Addr, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// admitsAddress is false for an unknown address wherever the address matters.
func (a *access) admitsAddress(addr netip.Addr) bool {
	if !addr.IsValid() {
		return len(a.Deny)+len(a.Allow) == 0
	}
	return !isInRanges(addr, a.Deny) && (len(a.Allow) == 0 || isInRanges(addr, a.Allow))
}

func (a *access) asksForCredentials() bool { return a.Passwords != nil || a.external != nil }

// maySetKey accepts a nil receiver, as do all methods that a request calls.
func (a *access) maySetKey(k RequestKey) bool { return a != nil && a.external.trustsHeader(k.Header) }

func (a *access) isUnlimited(addr netip.Addr) bool { return a != nil && isInRanges(addr, a.Unlimited) }

// checkClient takes the steps that need no credentials, and so hold for CORS preflights too.
func (a *access) checkClient(x *exchange) *refusal {
	if a == nil {
		return nil
	}

	if a.HTTPSOnly && x.scheme != "https" {
		if x.host == "" {
			return errBadHost
		}
		x.response.addHeader("Location", "https://"+bracketIPv6(x.host)+x.path+x.queryAfter("?"))
		return errPlainText
	}

	if refused := a.checkCertificate(x); refused != nil {
		return refused
	}

	if !a.admitsAddress(x.client) && (!a.SatisfyAny || !a.asksForCredentials()) {
		return errAddressDenied
	}

	if a.InFlight > 0 && !a.isUnlimited(x.client) {
		key := inFlightKey{cmp.Or(a.InFlightName, "route "+x.route.name), addressKey(x.client)}
		if !x.gateway.limitTables.inFlight.tryAdd(key, a.InFlight) {
			return errTooManyInFlight
		}
		x.countedAs = &key
	}

	return nil
}

func bracketIPv6(host string) string {
	if strings.Contains(host, ":") {
		return "[" + host + "]"
	}
	return host
}

func (a *access) checkCertificate(x *exchange) *refusal {
	check, chain := a.Certificate, x.presentedChain()
	if check == nil {
		return nil
	}

	intermediates := 0 // those that were sent: a verified chain has no others
	for _, c := range chain[min(1, len(chain)):] {
		if !bytes.Equal(c.RawSubject, c.RawIssuer) {
			intermediates++
		}
	}

	isValid := x.clientCertificate() != nil && (check.Intermediates == 0 || intermediates <= check.Intermediates)
	switch {
	case isValid, len(chain) == 0 && check.Optional, len(chain) > 0 && check.Unverified:
	case check.ErrorPage != "":
		x.response.addHeader("Location", check.ErrorPage.expandURL(x))
		return &refusal{http.StatusFound, errNoClientCert.reason}
	default:
		return errNoClientCert
	}

	if a.subject != nil && (len(chain) == 0 || !a.subject.MatchString(formatName(chain[0].RawSubject))) {
		return errSubjectDenied
	}

	a.described.applyTo(x.request.Header, x)
	return nil
}

// checkCredentials comes after the limits by address, so that these bound the guessing of passwords.
func (a *access) checkCredentials(x *exchange) *refusal {
	if a == nil || !a.asksForCredentials() {
		return nil
	}

	isAdmitted := a.SatisfyAny && len(a.Allow) > 0 && a.admitsAddress(x.client)
	var refused *refusal
	if !isAdmitted && a.Passwords != nil {
		refused = a.checkPassword(x)
		isAdmitted = a.SatisfyAny && refused == nil
	}

	lacksPassword := refused != nil
	if isAdmitted {
		a.external.removeTrustedHeaders(x.request.Header)
	} else if a.external != nil && (refused == nil || a.SatisfyAny) {
		// A browser asks for a password only after 401, so that goes before the service's 403.
		answer := a.external.askService(x)
		if answer == nil || answer.status != http.StatusForbidden || refused == nil {
			refused = answer
		}
	}

	switch {
	case refused == nil:
	case x.ctx.Err() != nil:
		return refusalOfContext(x.ctx)
	case lacksPassword && refused.status == http.StatusUnauthorized:
		x.response.addHeader("Www-Authenticate", "Basic realm="+strconv.Quote(cmp.Or(a.Realm, "restricted")))
	}

	return refused
}

func (a *access) checkPassword(x *exchange) *refusal {
	user, password, ok := x.request.BasicAuth()
	if !ok {
		return errNoCredentials
	}
	hash, isKnown := a.Passwords[user]
	if !x.gateway.passwords.isPasswordOf(x.ctx, user, cmp.Or(hash, a.decoyHash), password) || !isKnown {
		return errWrongPassword
	}
	return nil
}

// removePassword comes after Auth, which may need the header too.
func (a *access) removePassword(h http.Header) {
	if a != nil && a.Passwords != nil && !a.external.trustsHeader("Authorization") {
		delete(h, "Authorization")
	}
}

type inFlightKey struct{ name, client string }

// inFlightTable counts requests for Access.InFlight. It has an entry only while one is under way. The zero value is
// empty.
type inFlightTable struct {
	mu     sync.Mutex
	counts map[inFlightKey]int
}

func (t *inFlightTable) tryAdd(key inFlightKey, limit int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.counts[key] >= limit {
		return false
	}
	if t.counts == nil {
		t.counts = map[inFlightKey]int{}
	}

	t.counts[key]++
	return true
}

func (t *inFlightTable) release(key inFlightKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[key]--
	if t.counts[key] == 0 {
		delete(t.counts, key)
	}
}
