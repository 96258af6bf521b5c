package image

import (
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	"oras.land/oras-go/v2/registry/remote/auth"
	"oras.land/oras-go/v2/registry/remote/errcode"
)

// maxLogins bounds the hosts that may ask for a login in the course of one request.
const maxLogins = 3

// redirects is what a repository knows of the hosts that it has been redirected to.
type redirects struct {
	credentials []Credential // the caller's

	mu       sync.Mutex
	logins   map[loginTarget][]*otherLogin // those that the host has not refused, in the order to try
	accepted []string                      // the fingerprints of the caller's credentials that have got an answer
}

// loginTarget is a repository at such a host. Its repository is "" if no credential may go there.
type loginTarget struct{ host, repository string }

type otherLogin struct {
	client      *auth.Client
	fingerprint string // "" unless the credential is the caller's
}

var registryPath = regexp.MustCompile(`^/v2/([^.][^%]*)/(manifests|blobs)/[^/]+$`)

// do makes a request. If a redirect leads to a host that wants a login, do asks again at that host, with the
// credentials for that host. The library leaves such a challenge unanswered, since it has only the registry's.
func (r *repository) do(request *http.Request) (*http.Response, error) {
	response, err := r.client.Do(request)
	for range maxLogins {
		if err != nil || !isForeignChallenge(request, response) || r.transport != nil {
			break
		}
		response.Body.Close()

		request = request.Clone(request.Context())
		request.URL, request.Host = response.Request.URL, ""
		response, err = r.logInElsewhere(request)
	}

	return response, err
}

func isForeignChallenge(request *http.Request, response *http.Response) bool {
	last := response.Request.URL
	isForeign := last.Scheme != request.URL.Scheme || !strings.EqualFold(last.Host, request.URL.Host)
	return isForeign && response.StatusCode == http.StatusUnauthorized && response.Header.Get("Www-Authenticate") != ""
}

// logInElsewhere tries each login for the request's host, and returns the result of the last that was tried.
func (r *repository) logInElsewhere(request *http.Request) (response *http.Response, err error) {
	target := r.targetOf(request.URL)
	logins := r.loginsFor(target)
	for i, login := range logins {
		response, err = login.client.Do(request)
		if i == len(logins)-1 || !isRefusedLogin(request, response, err) {
			r.noteLogin(target, logins[i:])
			break
		}
		if err == nil {
			response.Body.Close()
		}
	}

	return response, err
}

func isRefusedLogin(request *http.Request, response *http.Response, err error) bool {
	refusals := []int{http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden}
	if ofToken, ok := errors.AsType[*errcode.ErrorResponse](err); ok {
		return slices.Contains(refusals, ofToken.StatusCode)
	}
	return err == nil && slices.Contains(refusals, response.StatusCode) && !isForeignChallenge(request, response)
}

// targetOf keeps credentials from a URL that is no registry's, and from one without TLS unless its host may do without.
// The registry that redirects chooses the URL, and may be anybody's.
func (r *repository) targetOf(u *url.URL) loginTarget {
	mayBePlain := slices.Contains(r.store.cfg.PlainHTTP, u.Host) || endpoint{host: u.Host}.isLoopback()
	match := registryPath.FindStringSubmatch(u.Path)
	if match == nil || strings.Contains(u.Path, "/..") || u.Scheme != "https" && !mayBePlain {
		return loginTarget{host: u.Host}
	}
	return loginTarget{u.Host, match[1]}
}

// loginsFor returns the caller's logins for a target, and then the machine's, which may be anonymous.
func (r *repository) loginsFor(target loginTarget) []*otherLogin {
	r.redirects.mu.Lock()
	defer r.redirects.mu.Unlock()

	if known := r.redirects.logins[target]; known != nil {
		return known
	}

	if target.repository == "" {
		return []*otherLogin{{client: r.newClient(account{target.host, noAccount}, nil)}}
	}

	var logins []*otherLogin
	for _, c := range credentialsFor(r.redirects.credentials, target.host, target.repository) {
		client := r.newClient(account{target.host, c.fingerprint()}, c.login)
		logins = append(logins, &otherLogin{client, c.fingerprint()})
	}

	ofMachine := r.store.cfg.machineLogin(endpoint{host: target.host, repository: target.repository})
	return append(logins, &otherLogin{client: r.newClient(account{target.host, machineAccount}, ofMachine)})
}

// noteLogin records that the first of logins has had the last word, so that later requests repeat no refused password.
func (r *repository) noteLogin(target loginTarget, logins []*otherLogin) {
	r.redirects.mu.Lock()
	defer r.redirects.mu.Unlock()

	if r.redirects.logins == nil {
		r.redirects.logins = map[loginTarget][]*otherLogin{}
	}
	r.redirects.logins[target] = logins

	if used := logins[0].fingerprint; used != "" && !slices.Contains(r.redirects.accepted, used) {
		r.redirects.accepted = append(r.redirects.accepted, used)
	}
}

// acceptedWith returns the element of record.Accepted for what has been read so far. own is the fingerprint of the
// caller's credential for the repository itself, or "". The result is "" if the caller has given no credential.
func (r *repository) acceptedWith(own string) string {
	r.redirects.mu.Lock()
	defer r.redirects.mu.Unlock()

	others := slices.Sorted(slices.Values(r.redirects.accepted))
	return strings.Join(append([]string{own}, others...), andAlso)
}
