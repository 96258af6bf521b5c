// Package notfound has the handler of the routes that only keep requests from other routes. The gateway knows that such
// a route serves nothing, so that no request avoids a guard through it.
package notfound

import "net/http"

// Handler is http.NotFoundHandler as a value that can be compared.
type Handler struct{}

func (Handler) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, http.StatusText(http.StatusNotFound), http.StatusNotFound)
}
