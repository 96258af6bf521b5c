package gateway

import (
	"cmp"
	"context"
	"crypto/sha256"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Auth says who may use a route. A request must prove its identity by one of the methods that are set, or gets 401. The
// request must then satisfy all requirements, or gets 403. The backend gets the consumer's name in [HeaderConsumer],
// and gets no API key or password.
//
// Credentials are checked once for each request, so an upgraded connection stays open after its credentials have
// expired. A valid JWT needs no [Consumer]. To revoke a JWT before it expires, use Consumers or Authorize. To limit all
// subjects, give the route a limit by consumer.
type Auth struct {
	// JWT, Basic, APIKeyHeader, APIKeyQuery and ClientCertificate are the methods of authentication. At least one
	// method, or Authorize, is required. If a request has credentials for several methods, the first method in this
	// order decides.
	JWT               *JWT   // a bearer token
	Basic             bool   // the name and password of a [Consumer]
	APIKeyHeader      string // the header that holds a consumer's key, such as "X-Api-Key"
	APIKeyQuery       string // the query parameter that holds it
	ClientCertificate bool   // a consumer's certificate, which the listener has verified by its ClientCAs

	Realm string // shown by browsers that ask for a password; default "restricted"

	// Consumers, Scopes and Claims are the requirements that an authenticated request must satisfy.
	Consumers []string // it is one of these; default: any
	Scopes    []string // it has all of these
	// Claims requires that the request's JWT has, for each of these claims, one of the given values. "a.b" is member b
	// of claim a.
	Claims map[string][]string

	// Authorize makes the final decision, for example by asking another service. Authorize gets the request without its
	// body, and must not change the request. An error gives 503. Authorize is called concurrently.
	// An Auth with Authorize cannot be encoded as JSON.
	Authorize func(r *http.Request, who Identity) (Decision, error) `json:",omitzero"`
}

// Identity describes the sender of a request.
type Identity struct {
	Addr     netip.Addr // of the client, behind trusted proxies
	Consumer string     // empty, and so not metered, if a JWT lacks the consumer claim or only Authorize is set
	Scopes   []string   // must not be changed
	Claims   map[string]any
}

// Decision is the answer of Auth.Authorize. The zero value denies.
type Decision struct {
	Allow  bool
	Status int // of a denial, 300 to 599; default 403

	// Header is set in the request if the request is allowed, and otherwise in the response. Name each header that
	// backends trust, if need be without values: a header that is not named stays as the client has sent it.
	Header http.Header

	// ResponseHeader is added to the response, whether the request is allowed or not: for example, Set-Cookie to renew
	// a session.
	ResponseHeader http.Header

	Consumer string // whom an allowed request is limited and metered as; default: Identity.Consumer
}

type identityKey struct{}

// IdentityOf returns the sender of a request that a Route.Handler gets, given the request's context. The second result
// is false for a route without Auth.
func IdentityOf(ctx context.Context) (Identity, bool) {
	if who, _ := ctx.Value(identityKey{}).(*Identity); who != nil {
		return *who, true
	}
	return Identity{}, false
}

// auth is a compiled Auth.
type auth struct {
	Auth
	jwt        *jwtVerifier
	challenges []string // for WWW-Authenticate; none: there is only Authorize
}

var (
	errNoCredentials  = &refusal{http.StatusUnauthorized, "no credentials"}
	errUnknownKey     = &refusal{http.StatusUnauthorized, "unknown API key"}
	errWrongPassword  = &refusal{http.StatusUnauthorized, "wrong user or password"}
	errUnknownSubject = &refusal{http.StatusUnauthorized, "the certificate is no consumer's"}
	errAuthorizer     = &refusal{http.StatusServiceUnavailable, "Authorize failed"}
)

func (c *compiler) compileAuth(spec *Auth) *auth {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Auth", noIndex)

	a := &auth{Auth: *spec, jwt: c.compileJWT(spec.JWT)}
	a.JWT, a.Consumers, a.Scopes, a.Claims =
		nil, slices.Clone(a.Consumers), slices.Clone(a.Scopes), map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(spec.Claims)) {
		a.Claims[name] = slices.Clone(spec.Claims[name])
		if len(a.Claims[name]) == 0 || a.jwt == nil {
			c.Add("Claims["+name+"]", "needs JWT, and at least one value")
		}
	}

	if a.APIKeyHeader != "" {
		a.APIKeyHeader = c.checkChangeableHeader("APIKeyHeader", a.APIKeyHeader)
	}
	if a.APIKeyQuery != "" && !slices.Contains(c.routes.keyParameters, a.APIKeyQuery) {
		c.routes.keyParameters = append(c.routes.keyParameters, a.APIKeyQuery)
	}
	if !isHeaderValue(a.Realm) {
		c.Add("Realm", "must not contain control characters")
	}

	for i, isSet := range [...]bool{
		a.jwt != nil,
		a.Basic,
		a.APIKeyHeader != "" || a.APIKeyQuery != "",
		a.ClientCertificate,
	} {
		if scheme := [...]string{"Bearer", "Basic", "ApiKey", "Certificate"}[i]; isSet {
			a.challenges = append(a.challenges, scheme+" realm="+strconv.Quote(cmp.Or(a.Realm, "restricted")))
		}
	}

	if len(a.challenges) == 0 && (a.Authorize == nil || len(a.Consumers)+len(a.Scopes) > 0) {
		c.Add("", "must have JWT, Basic, an API key or ClientCertificate, or else only Authorize")
	}

	return a
}

// checkAccess returns the limits of the consumer, or why the request is refused.
func (a *auth) checkAccess(x *exchange) ([]limit, *refusal) {
	who := &Identity{Addr: x.client}
	if len(a.challenges) > 0 {
		if refused := a.authenticateClient(x, who); refused != nil {
			if x.ctx.Err() != nil {
				return nil, refusalOfContext(x.ctx)
			}

			for i, challenge := range a.challenges {
				if i == 0 && a.jwt != nil && hasBearerToken(x.request) {
					// RFC 6750 section 3.1; clients then get a new one.
					challenge += `, error="invalid_token"`
				}
				x.response.addHeader("Www-Authenticate", challenge)
			}

			return nil, refused
		}
	}

	x.identity = who
	if refused := a.checkRequirements(x, who); refused != nil {
		return nil, refused
	}

	if a.jwt != nil {
		a.jwt.setClaimHeaders(x.request.Header, who.Claims)
	}

	if a.Authorize == nil {
		a.removeCredentials(x.request)
	} else if refused := a.askAuthorizer(x, who); refused != nil {
		return nil, refused
	}

	if who.Consumer != "" {
		x.request.Header[HeaderConsumer] = []string{who.Consumer}
	}

	if known := x.snapshot.consumers.byName[who.Consumer]; known != nil {
		x.isListed = true
		return known.limits, nil
	}

	return nil, nil
}

const bearer = "Bearer"

// hasBearerToken is true whatever follows the word, so that no backend finds a token that has not been verified.
func hasBearerToken(r *http.Request) bool {
	value := firstValue(r.Header, "Authorization")
	return strings.EqualFold(value[:min(len(value), len(bearer))], bearer)
}

// authenticateClient fills in who. The first credential that is present decides.
func (a *auth) authenticateClient(x *exchange, who *Identity) *refusal {
	r, index := x.request, &x.snapshot.consumers
	if len(r.Header["Authorization"]) > 1 { // the backend might read another one than was checked
		return &refusal{http.StatusUnauthorized, "several Authorization headers"}
	}
	if a.jwt != nil && hasBearerToken(r) {
		return a.jwt.verifyToken(x, strings.TrimSpace(firstValue(r.Header, "Authorization")[len(bearer):]), who)
	}

	var known *consumer
	refused := errNoCredentials
	if user, password, ok := r.BasicAuth(); ok && a.Basic {
		refused, known = errWrongPassword, index.byName[user]
		hash := index.decoyHash
		if known != nil && known.passwordHash != "" {
			hash = known.passwordHash
		} else {
			known = nil
		}

		if !x.gateway.passwords.isPasswordOf(x.ctx, user, hash, password) {
			known = nil
		}
	} else if key := a.findAPIKey(r); key != "" {
		refused, known = errUnknownKey, index.byKey[sha256.Sum256([]byte(key))]
	} else if cert := x.clientCertificate(); cert != nil && a.ClientCertificate {
		refused, known = errUnknownSubject, index.findByCertificate(cert)
	}

	if known == nil {
		return refused
	}

	who.Consumer, who.Scopes = known.name, known.scopes
	return nil
}

func (a *auth) findAPIKey(r *http.Request) string {
	key := firstValue(r.Header, a.APIKeyHeader)
	if key == "" && a.APIKeyQuery != "" {
		key, _ = queryValue(r.URL.RawQuery, a.APIKeyQuery)
	}
	return key
}

// removeCredentials leaves a JWT, which backends often read too.
func (a *auth) removeCredentials(r *http.Request) {
	delete(r.Header, a.APIKeyHeader)
	if _, _, ok := r.BasicAuth(); ok && a.Basic {
		delete(r.Header, "Authorization")
	}
	if a.APIKeyQuery != "" {
		r.URL.RawQuery = queryWithout(r.URL.RawQuery, a.APIKeyQuery)
	}
}

func queryWithout(query string, names ...string) string {
	if query == "" || len(names) == 0 {
		return query
	}
	return strings.Join(slices.DeleteFunc(strings.Split(query, "&"), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return slices.Contains(names, unescapeQuery(name))
	}), "&")
}

// setsHeader accepts a nil receiver, as does removesHeader.
func (a *auth) setsHeader(name string) bool {
	return a != nil && (name == HeaderConsumer || a.jwt != nil && a.jwt.claimOfHeader[name] != "" ||
		a.mayBeDecided(name))
}

func (a *auth) mayBeDecided(name string) bool {
	return a.Authorize != nil && name != "" && !a.removesHeader(name)
}

func (a *auth) removesHeader(name string) bool {
	return a != nil && name != "" && (name == a.APIKeyHeader || a.Basic && name == "Authorization")
}

func (a *auth) checkRequirements(x *exchange, who *Identity) *refusal {
	if len(a.Consumers) > 0 && !slices.Contains(a.Consumers, who.Consumer) {
		return &refusal{http.StatusForbidden, "the consumer is not among those of the route"}
	}

	for _, scope := range a.Scopes {
		if !slices.Contains(who.Scopes, scope) {
			if who.Claims != nil { // RFC 6750 section 3.1; with JWT, the first challenge is that for a token
				x.response.addHeader("Www-Authenticate",
					a.challenges[0]+`, error="insufficient_scope", scope=`+strconv.Quote(strings.Join(a.Scopes, " ")))
			}
			return &refusal{http.StatusForbidden, "the scope " + scope + " is missing"}
		}
	}

	for name, wanted := range a.Claims {
		if !slices.ContainsFunc(claimValues(who.Claims, name), func(value string) bool {
			return slices.Contains(wanted, value)
		}) {
			return &refusal{http.StatusForbidden, "the claim " + name + " does not fit"}
		}
	}

	return nil
}

func (a *auth) askAuthorizer(x *exchange, who *Identity) *refusal {
	r := x.request.WithContext(x.ctx)
	r.Body = http.NoBody

	decision, err := a.Authorize(r, *who)
	if x.ctx.Err() != nil {
		return refusalOfContext(x.ctx)
	} else if err != nil {
		return errAuthorizer.withCause(err)
	}

	a.removeCredentials(x.request) // before the decision's headers, which may be the backend's credentials
	x.addDecidedHeaders(decision.ResponseHeader)
	if decision.Allow {
		for name, values := range decision.Header {
			name = http.CanonicalHeaderKey(name)
			if isDecidableHeader(name) {
				dropHeaders(r.Header, func(other string) bool {
					return isDisguised(other, func(s string) bool { return s == name })
				})
				r.Header[name] = slices.Clone(values)
			}
		}

		who.Consumer = cmp.Or(decision.Consumer, who.Consumer)
		return nil
	}

	x.addDecidedHeaders(decision.Header)
	if decision.Status < 300 || decision.Status > 599 {
		decision.Status = http.StatusForbidden
	}

	return &refusal{decision.Status, "denied by Authorize"}
}

func isDecidableHeader(name string) bool {
	return isToken(name) && !isFramingHeader(name) && name != "Host"
}

func (x *exchange) addDecidedHeaders(h http.Header) {
	for name, values := range h {
		name = http.CanonicalHeaderKey(name)
		if isDecidableHeader(name) {
			for _, value := range values {
				x.response.addHeader(name, value)
			}
		}
	}
}
