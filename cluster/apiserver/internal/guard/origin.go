package guard

import (
	"net/http"
	"strings"
)

// withoutAmbientCredentials keeps another site's script from acting as the user of a browser. A browser asks the server
// for no permission before a WebSocket or a plain POST, and adds its cookies, passwords and client certificate.
func withoutAmbientCredentials(r *http.Request) *http.Request {
	origin := r.Header.Get("Origin")
	if origin == "" || origin == "https://"+r.Host || r.Header.Get("Sec-Fetch-Site") == "same-origin" {
		return r
	}

	r = r.Clone(r.Context())
	r.Header.Del("Cookie")
	if _, _, isBasic := r.BasicAuth(); isBasic {
		r.Header.Del("Authorization")
	}

	if isConnectionOfBrowser(r.Header) {
		r.TLS = new(*r.TLS) // the connection's other requests share the original
		r.TLS.PeerCertificates = nil
		r.TLS.VerifiedChains = nil
	}

	return r
}

// isConnectionOfBrowser goes by headers that a script cannot change without the server's permission. The Origin alone
// does not tell: libraries for WebSockets make one up, and Kubernetes' own tests send "http://localhost". The
// certificate of a proxy, such as "kubectl proxy", is not the browser's, and the proxy decides whom it serves.
func isConnectionOfBrowser(h http.Header) bool {
	if h.Get("X-Forwarded-For") != "" {
		return false
	}

	// Not every browser sends Sec-Fetch-Site for a WebSocket.
	return h.Get("Sec-Fetch-Site") != "" || strings.HasPrefix(h.Get("User-Agent"), "Mozilla/")
}
