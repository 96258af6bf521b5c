package aggregator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/streams"
)

// The headers that tell an extension server who the user is.
const (
	userHeader        = "X-Remote-User"
	uidHeader         = "X-Remote-Uid"
	groupHeader       = "X-Remote-Group"
	extraHeaderPrefix = "X-Remote-Extra-"
)

// passedHeaders begin the names of all headers of a client that an extension server gets. Any other may be what
// Config.Authenticate knows a user by, or may claim to be another user.
var passedHeaders = []string{
	"Accept", "Cache-Control", "Connection", "Content-", "If-", "Kubectl-", "Range", "Sec-Websocket-", "Traceparent",
	"Tracestate", "Upgrade", "User-Agent", "X-Stream-Protocol-Version",
}

// ServeAPIs returns the handler of all below /apis. Its requests are authorized already.
func (a *Aggregator) ServeAPIs(local kube.Handler) kube.Handler {
	return func(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
		version, _ := versionIn(q.Path, "/apis/")
		return a.serveVersion(w, r, q, version, local)
	}
}

// ServeOpenAPI returns the handler of all below /openapi.
func (a *Aggregator) ServeOpenAPI(local kube.Handler) kube.Handler {
	return func(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
		version, rest := versionIn(q.Path, "/openapi/v3/apis/")
		if version.Empty() || rest != "" || q.Verb != "get" {
			return local(w, r, q)
		}

		r = r.Clone(r.Context())
		r.URL.RawQuery = "" // the answer to an outdated hash is a redirection
		return a.serveVersion(w, r, q, version, local)
	}
}

// versionIn returns zero unless a group and a version follow the prefix.
func versionIn(path, prefix string) (_ schema.GroupVersion, rest string) {
	path, isBelow := strings.CutPrefix(path, prefix)
	group, path, _ := strings.Cut(path, "/")
	version, rest, _ := strings.Cut(path, "/")
	if !isBelow || group == "" || version == "" {
		return schema.GroupVersion{}, ""
	}
	return schema.GroupVersion{Group: group, Version: version}, rest
}

func (a *Aggregator) serveVersion(
	w http.ResponseWriter, r *http.Request, q *kube.Request, version schema.GroupVersion, local kube.Handler,
) error {
	if a.reserved[version.Group] {
		return local(w, r, q)
	}

	t, err := a.table(r.Context())
	if err != nil {
		return err
	}

	to, isAggregated := t.find(version)
	if !isAggregated || to.yieldsToBuiltIn() {
		return local(w, r, q)
	}
	if !to.isAvailable() {
		return to.unavailable(errors.New(cmp.Or(to.checked.Load().availability.Message, "it has not been checked yet")))
	}

	if hasPaddedName(q.User) {
		return kube.NewError(http.StatusForbidden, metav1.StatusReasonForbidden,
			"an extension server cannot be told a user or a group whose name begins or ends with white space")
	}

	if q.Resource == "" { // clients read the discovery of all groups before they do anything
		ctx, cancel := context.WithTimeout(r.Context(), checkTimeout)
		defer cancel()
		r = r.WithContext(ctx)
	}

	transport, err := to.sharedTransport(r.Context())
	if err != nil {
		return to.unavailable(err)
	}

	if _, err := url.ParseQuery(r.URL.RawQuery); err != nil { // without its selector, a DELETE would take all
		return apierrors.NewBadRequest(fmt.Sprintf("the query cannot be decoded: %v", err))
	}
	if err := to.forward(w, r, q, transport); err != nil {
		return to.unavailable(err)
	}

	return nil
}

// IsUpgrade reports whether a request asks an extension server for another protocol. IsUpgrade never waits.
func (a *Aggregator) IsUpgrade(r *http.Request, q *kube.Request) bool {
	if q.Resource == "" || r.Header.Get("Upgrade") == "" {
		return false
	}
	_, isAggregated := a.latest.Load().find(schema.GroupVersion{Group: q.Group, Version: q.Version})
	return isAggregated
}

func (b *backend) unavailable(why error) error {
	return apierrors.NewServiceUnavailable(fmt.Sprintf("the APIService %s is unavailable: %v", b.name, why))
}

func (b *backend) forward(w http.ResponseWriter, r *http.Request, q *kube.Request, through http.RoundTripper) error {
	own := w.Header().Clone()
	return streams.Forward(w, r, httputil.ReverseProxy{
		Transport: through,
		Rewrite: func(p *httputil.ProxyRequest) {
			// The path is encoded again, so that the extension server gets the path that was authorized.
			p.Out.URL = &url.URL{Scheme: "https", Host: b.address(), Path: q.Path, RawQuery: r.URL.RawQuery}
			p.Out.Host = ""
			p.Out.Trailer = nil
			replaceIdentity(p.Out.Header, q.User)
			if id := own.Get("Audit-Id"); id != "" {
				p.Out.Header.Set("Audit-Id", id)
			}
		},
		ModifyResponse: func(answer *http.Response) error { return screenAnswer(answer, own) },
	})
}

// hasPaddedName reports whether a header would turn a name into another, as " system:masters" into "system:masters".
func hasPaddedName(user kube.User) bool {
	isPadded := func(name string) bool { return strings.TrimSpace(name) != name }
	return isPadded(user.Name) || slices.ContainsFunc(user.Groups, isPadded)
}

// replaceIdentity drops what a client has sent of credentials and claims, and names the user that the guard has found.
func replaceIdentity(h http.Header, user kube.User) {
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return !slices.ContainsFunc(passedHeaders, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
	})

	streams.DropProtocolTokens(h)
	h.Set(userHeader, user.Name)
	h[groupHeader] = slices.Clone(user.Groups)
	if user.UID != "" {
		h.Set(uidHeader, user.UID)
	}

	for key, values := range user.Extra {
		h[extraHeaderPrefix+escapeExtraKey(key)] = slices.Clone(values)
	}
}

// escapeExtraKey encodes what the name of a header cannot have, and the capitals that a server would turn to lower
// case.
func escapeExtraKey(key string) string {
	var escaped strings.Builder
	for _, c := range []byte(key) {
		if 'a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-' || c == '.' || c == '_' {
			escaped.WriteByte(c)
		} else {
			fmt.Fprintf(&escaped, "%%%02X", c)
		}
	}

	return escaped.String()
}

// screenAnswer refuses a redirection, which a client would follow with its credentials. The server's own headers stay.
func screenAnswer(answer *http.Response, own http.Header) error {
	if answer.StatusCode/100 == 3 && answer.Header.Get("Location") != "" {
		return errors.New("it has answered with a redirection, which is not passed on")
	}

	maps.DeleteFunc(answer.Header, func(name string, _ []string) bool {
		return own[name] != nil || name == "Set-Cookie" || strings.HasPrefix(name, "Access-Control-")
	})

	// A page of the extension server must not run with the origin of the dashboard.
	answer.Header.Set("Content-Security-Policy", "sandbox")
	return nil
}
