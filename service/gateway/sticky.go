package gateway

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// StickyCookie keeps a client with one endpoint, and so with one backend of a split, for as long as that endpoint is
// usable. Changes of other endpoints and of the routes do not move the client. The cookie holds a keyed hash of the
// address; see Config.CookieKey.
type StickyCookie struct {
	Name       string        // default "gateway-session"; routes to different backends of one host need different names
	Lifetime   time.Duration // from the first request; default: no limit
	Persistent bool          // the browser keeps the cookie when it is closed; needs Lifetime

	Path, Domain string        // for which browsers send it; default: "/", and the request's host alone
	SameSite     http.SameSite // default: http.SameSiteLaxMode. None is left out for the old browsers that misread it
	Secure       bool          // it is marked so even if it is set in plain text; default: only with HTTPS
}

func (c *compiler) compileSticky(spec *StickyCookie) *StickyCookie {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Sticky", noIndex)

	s := *spec
	s.Name = cmp.Or(s.Name, "gateway-session")
	if !isToken(s.Name) {
		c.Add("Name", "must be the name of a cookie")
	}

	s.Path, s.SameSite = cmp.Or(s.Path, "/"), cmp.Or(s.SameSite, http.SameSiteLaxMode)
	if (&http.Cookie{Name: "a", Path: s.Path}).Valid() != nil {
		c.Add("Path", "must be the path of a cookie")
	}
	if (&http.Cookie{Name: "a", Domain: s.Domain}).Valid() != nil {
		c.Add("Domain", "must be a domain name")
	}

	checkQuantity(c, "Lifetime", s.Lifetime)
	if s.Persistent && s.Lifetime == 0 {
		c.Add("Persistent", "needs a Lifetime")
	}

	return &s
}

// stickyToken names an endpoint without revealing its address.
func stickyToken(key []byte, addr string) string {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(addr))
	return hex.EncodeToString(mac.Sum(nil)[:12])
}

// findSession returns the backend and endpoint that the request's cookie names, if they are still usable. The cookie's
// expiry is not signed: a client that extends it gains nothing that it could not get by asking again.
func (s *StickyCookie) findSession(x *exchange) (*backend, *endpoint) {
	value, found := cookieValue(x.request.Header, s.Name)
	token, expiry, _ := strings.Cut(value, ".")
	if until, _ := strconv.ParseInt(expiry, 10, 64); !found || s.Lifetime > 0 && until <= x.start.Unix() {
		return nil, nil
	}

	for i := range x.route.backends {
		b := &x.route.backends[i]
		if e := x.snapshot.upstreams[b.upstream].usable.Load().byToken()[token]; e != nil {
			return b, e
		}
	}

	return nil, nil
}

// startSession returns the Set-Cookie value that names an endpoint.
func (s *StickyCookie) startSession(x *exchange, e *endpoint) string {
	cookie := http.Cookie{
		Name: s.Name, Value: stickyToken(x.gateway.cookieKey, e.addr), Path: s.Path, Domain: s.Domain,
		HttpOnly: true, Secure: s.Secure || x.scheme == "https", SameSite: s.SameSite,
	}
	if s.SameSite == http.SameSiteNoneMode && misreadsSameSiteNone(firstValue(x.request.Header, "User-Agent")) {
		cookie.SameSite = http.SameSiteDefaultMode
	}
	if s.Lifetime > 0 {
		cookie.Value += "." + strconv.FormatInt(x.start.Add(s.Lifetime).Unix(), 10)
	}

	if s.Persistent {
		cookie.MaxAge = int((s.Lifetime-1)/time.Second + 1)
	}

	return cookie.String()
}

// misreadsSameSiteNone is true for Chrome 51 to 66, which drops such a cookie, and for iOS 12 and the Safari of macOS
// 10.14, which take it as Strict. They all send a cookie without the attribute to any site.
func misreadsSameSiteNone(userAgent string) bool {
	if _, version, isChrome := strings.Cut(userAgent, "Chrome/"); isChrome {
		major, _, _ := strings.Cut(version, ".")
		n, _ := strconv.Atoi(major)
		return n >= 51 && n <= 66
	}
	return strings.Contains(userAgent, " OS 12_") ||
		strings.Contains(userAgent, "Mac OS X 10_14") && strings.Contains(userAgent, "Safari/")
}
