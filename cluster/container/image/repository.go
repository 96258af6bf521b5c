package image

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"oras.land/oras-go/v2/registry/remote/auth"
	"oras.land/oras-go/v2/registry/remote/errcode"
)

const (
	dockerHub     = "docker.io"
	dockerHubHost = "registry-1.docker.io"

	manifestTypes = oci.MediaTypeImageIndex + ", " + oci.MediaTypeImageManifest + ", " + dockerIndex + ", " +
		dockerManifest + ", */*"
)

// endpoint is a place that may have an image.
type endpoint struct {
	host, repository string
	isPlain          bool              // without TLS
	mirrorOf         string            // the registry; "" for the registry itself
	transport        http.RoundTripper // of Peers.Registry; nil for all others
}

// endpoints lists the mirrors, and then the registry.
func (s *settings) endpoints(name imageName) (list []endpoint) {
	mirrors, hasEntry := s.mirrors[name.registry]
	if !hasEntry {
		mirrors = s.mirrors["*"]
	}

	for _, u := range mirrors {
		below := strings.TrimPrefix(strings.TrimPrefix(u.Path+"/", "/v2/"), "/")
		list = append(list, endpoint{
			u.Host,
			strings.TrimPrefix(path.Join(below, name.repository), "/"),
			u.Scheme == "http",
			name.registry,
			nil,
		})
	}

	origin := endpoint{
		host:       name.registry,
		repository: name.repository,
		isPlain:    slices.Contains(s.PlainHTTP, name.registry),
	}
	if origin.host == dockerHub {
		origin.host = dockerHubHost
	}

	return append(list, origin)
}

func (e endpoint) isLoopback() bool {
	host := (&url.URL{Host: e.host}).Hostname()
	addr, _ := netip.ParseAddr(host)
	return host == "localhost" || addr.IsLoopback()
}

// repository is an endpoint with one login. It is a source.
type repository struct {
	endpoint
	store       *Store
	peers       *blobshare.Peers // nil if none are asked
	client      *auth.Client     // its tokens are not shared, so that no caller gets in with another's
	turnedPlain atomic.Bool      // it is on loopback, and has answered without TLS
	redirects   redirects
}

// openRepository gets the login for the repository with its fingerprint, and all credentials of the caller for the
// targets of redirects.
func (s *Store) openRepository(
	at endpoint, login auth.CredentialFunc, fingerprint string, all []Credential,
) *repository {
	r := &repository{endpoint: at, store: s, redirects: redirects{credentials: all}}
	if at.transport == nil {
		r.peers = s.peers.Load()
	}

	r.client = r.newClient(account{at.host, fingerprint}, login)
	return r
}

func (r *repository) newClient(as account, login auth.CredentialFunc) *auth.Client {
	transport := r.transport
	if transport == nil {
		transport = r.store.transports
	}

	return &auth.Client{
		Client:     &http.Client{Transport: throttled{&r.store.throttle, as, transport}},
		Credential: login,
		Cache:      auth.NewSingleContextCache(),
		ClientID:   "clusterparts",
		Header:     http.Header{"User-Agent": {"clusterparts"}},
	}
}

// send makes one request for "manifests/…" or "blobs/…", and returns a successful response.
func (r *repository) send(ctx context.Context, method, resource string, header http.Header) (*http.Response, error) {
	u := url.URL{Scheme: "https", Host: r.host, Path: "/v2/" + r.repository + "/" + resource}
	if r.isPlain || r.turnedPlain.Load() {
		u.Scheme = "http"
	}
	if r.mirrorOf != "" {
		u.RawQuery = url.Values{"ns": {r.mirrorOf}}.Encode()
	}

	request, err := http.NewRequestWithContext(ctx, method, u.String(), nil)
	if err != nil {
		return nil, err
	}

	request.Header = header
	response, err := r.do(request)
	switch {
	case errors.Is(err, http.ErrSchemeMismatch) && u.Scheme == "https" && r.isLoopback():
		r.turnedPlain.Store(true)
		return r.send(ctx, method, resource, header)
	case err != nil:
		return nil, r.explain(err)
	case response.StatusCode == http.StatusOK || response.StatusCode == http.StatusPartialContent:
		return response, nil
	}
	defer response.Body.Close()

	return nil, refusalOf(r.describeHost(response.Request.URL), response.StatusCode, readReasons(response))
}

func readReasons(response *http.Response) errcode.Errors {
	var body struct{ Errors errcode.Errors }
	_ = json.NewDecoder(io.LimitReader(response.Body, 8<<10)).Decode(&body) // it only adds words
	return body.Errors
}

// describeHost names the host that has answered a request, which ended at a URL.
func (r *repository) describeHost(last *url.URL) string {
	if strings.EqualFold(last.Host, r.host) {
		return r.host
	}
	return r.host + " redirects to " + printable(last.Host) + ", which"
}

// explain leaves URLs out: after a redirect they carry a signature.
func (r *repository) explain(err error) error {
	if pause, ok := errors.AsType[*BackoffError](err); ok {
		return pause
	}

	if ofToken, ok := errors.AsType[*errcode.ErrorResponse](err); ok {
		if ofToken.StatusCode == http.StatusBadRequest { // OAuth's answer to a bad refresh token
			return fmt.Errorf("%w: %w", ErrDenied, refusalOf(r.host, ofToken.StatusCode, ofToken.Errors))
		}
		return refusalOf(r.host, ofToken.StatusCode, ofToken.Errors)
	}

	if ofRequest, ok := errors.AsType[*url.Error](err); ok {
		err = ofRequest.Err
	}

	switch {
	case errors.Is(err, auth.ErrBasicCredentialNotFound):
		return fmt.Errorf("%w: %s wants credentials; give the pod a pull secret, or set a username and a password %s",
			ErrDenied, r.host, forRegistry)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("%s: %w; set the CA %s", r.host, err, forRegistry)
	case isTLSAlert(err):
		return fmt.Errorf("%s: %w; if it wants a client certificate, set one %s", r.host, err, forRegistry)
	case errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("%s speaks no TLS; to allow that, set plainHTTP %s: %w", r.host, forRegistry, err)
	}

	return fmt.Errorf("%s: %w", r.host, err)
}

// isTLSAlert reports whether the server has refused the handshake. Package crypto/tls has no type for that.
func isTLSAlert(err error) bool {
	failure, ok := errors.AsType[*net.OpError](err)
	return ok && failure.Op == "remote error"
}

var errRangeRefused = errors.New("the range is refused")

func describeAnswer(host string, status int, reasons errcode.Errors) string {
	answer := fmt.Sprintf("%s answers %d %s", host, status, http.StatusText(status))
	if len(reasons) > 0 {
		answer += ": " + printable(reasons[0].Message)
	}
	return answer
}

func refusalOf(host string, status int, reasons errcode.Errors) error {
	answer := describeAnswer(host, status, reasons)
	switch status {
	case http.StatusUnauthorized, http.StatusForbidden:
		return fmt.Errorf("%w: %s", ErrDenied, answer)
	case http.StatusNotFound:
		return fmt.Errorf("%w: %s", ErrNotFound, answer)
	case http.StatusRequestedRangeNotSatisfiable:
		return fmt.Errorf("%w: %s", errRangeRefused, answer)
	}

	return errors.New(answer)
}

// fetchDocument reads a small resource. A mirror has one attempt, because there is somebody else to ask.
func (r *repository) fetchDocument(ctx context.Context, resource string) (data []byte, err error) {
	attempts := 3
	if r.mirrorOf != "" {
		attempts = 1
	}

	err = repeat(ctx, attempts, func(ctx context.Context, watch *stallWatch) (bool, error) {
		response, err := r.send(ctx, http.MethodGet, resource, http.Header{"Accept": {manifestTypes}})
		if err != nil {
			return false, err
		}
		defer response.Body.Close()

		if response.ContentLength <= maxDocumentBytes {
			data, err = io.ReadAll(io.LimitReader(io.TeeReader(response.Body, watch), maxDocumentBytes+1))
		}
		if max(response.ContentLength, int64(len(data))) > maxDocumentBytes {
			return false, tooLargef("%s has more than %d bytes", resource, maxDocumentBytes)
		}
		if err != nil {
			return false, fmt.Errorf("reading %s from %s: %w", resource, r.host, err)
		}

		return false, nil
	})

	return data, err
}

// headManifest returns the digest that the registry claims, or "". What has gone wrong, a GET tells better.
func (r *repository) headManifest(ctx context.Context, tagOrDigest string) digest.Digest {
	ctx, cancel := context.WithTimeout(ctx, stallTime)
	defer cancel()
	response, err := r.send(ctx, http.MethodHead, "manifests/"+tagOrDigest, http.Header{"Accept": {manifestTypes}})
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	return digest.Digest(response.Header.Get("Docker-Content-Digest"))
}

func (r *repository) readNamedManifest(ctx context.Context, name imageName) (digest.Digest, []byte, error) {
	data, err := r.fetchDocument(ctx, "manifests/"+name.tagOrDigest())
	if err != nil || name.digest == "" {
		return digest.FromBytes(data), data, err
	}
	return name.digest, data, checkBytes(oci.Descriptor{Digest: name.digest}, 0,
		name.digest.Algorithm().FromBytes(data))
}

func (r *repository) readDocument(ctx context.Context, d oci.Descriptor, isManifest bool) ([]byte, error) {
	kind := "blobs/"
	if isManifest {
		kind = "manifests/"
	}
	data, err := r.fetchDocument(ctx, kind+d.Digest.String())
	if err != nil {
		return nil, err
	}
	return data, checkBytes(d, int64(len(data)), d.Digest.Algorithm().FromBytes(data))
}
