// Package webguard keeps web pages from driving an HTTP port that has no login.
package webguard

import (
	"net"
	"net/http"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Handler rejects with status 403 the requests of other sites that could change something, and the plain requests that
// [clusterparts.AllowsHost] does not allow. setting names the field or flag that lists the hosts, for the message.
func Handler(next http.Handler, setting string, hosts []string) http.Handler {
	next = http.NewCrossOriginProtection().Handler(next)
	hosts = slices.Clone(hosts)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
		if r.TLS == nil && !clusterparts.AllowsHost(local, r.Host, hosts...) { // with TLS the browser checks the name
			http.Error(w, "this port serves only localhost, IP addresses and the hosts in "+setting, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
