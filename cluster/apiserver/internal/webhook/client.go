// Package webhook asks admission webhooks, and has the client that conversion uses too.
package webhook

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
	kjson "sigs.k8s.io/json"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const (
	maxAnswerBytes = 16 << 20
	maxTransports  = 64
	// MaxTimeout is the longest that a webhook may take.
	MaxTimeout = 30 * time.Second
)

// Endpoint is where a webhook is.
type Endpoint = admissionregistrationv1.WebhookClientConfig

// Client sends no credentials, uses no proxy and follows no redirection. It is safe for concurrent use.
type Client struct {
	DialURL, DialService func(ctx context.Context, network, address string) (net.Conn, error)

	mu         sync.Mutex
	transports map[transportKey]*http.Transport
}

type transportKey struct {
	authorities string
	isService   bool
}

// Post sends a review to a valid endpoint, and decodes the answer.
func (c *Client) Post(ctx context.Context, to Endpoint, timeout time.Duration, review, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	transport, err := c.findTransport(transportKey{string(to.CABundle), to.Service != nil})
	if err != nil {
		return err
	}

	r, err := http.NewRequestWithContext(ctx, http.MethodPost, urlOf(to), bytes.NewReader(kube.Encode(review)))
	if err != nil {
		return fmt.Errorf("making the request: %w", err)
	}

	// Kubernetes cleans the path, and envtest relies on that: its paths begin with two slashes.
	r.URL = r.URL.JoinPath()
	r.URL.RawQuery = "timeout=" + timeout.String()
	// The empty key is not sent. It makes the transport try again if the webhook has just closed an idle connection.
	r.Header = http.Header{"Content-Type": {"application/json"}, "Accept": {"application/json"}, "Idempotency-Key": nil}

	response, err := transport.RoundTrip(r)
	if err != nil {
		return fmt.Errorf("posting to %s: %w", r.URL, err)
	}
	defer response.Body.Close()

	if err := decodeAnswer(response, answer); err != nil {
		return fmt.Errorf("posting to %s: %w", r.URL, err)
	}

	return nil
}

func decodeAnswer(response *http.Response, into any) error {
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the answer has status %d", response.StatusCode)
	}

	data, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes+1))
	if err != nil {
		return fmt.Errorf("reading the answer: %w", err)
	}
	if len(data) > maxAnswerBytes {
		return fmt.Errorf("the answer has more than %d bytes", maxAnswerBytes)
	}

	if err := kjson.UnmarshalCaseSensitivePreserveInts(data, into); err != nil {
		return fmt.Errorf("decoding the answer: %w", err)
	}

	return nil
}

func urlOf(e Endpoint) string {
	if s := e.Service; s != nil {
		host := fmt.Sprintf("%s.%s.svc:%d", s.Name, s.Namespace, *cmp.Or(s.Port, new(int32(443))))
		return (&url.URL{Scheme: "https", Host: host, Path: *cmp.Or(s.Path, new(""))}).String()
	}
	return *cmp.Or(e.URL, new(""))
}

func (c *Client) findTransport(key transportKey) (*http.Transport, error) {
	var replaced map[transportKey]*http.Transport
	defer func() { closeTransports(replaced) }()

	c.mu.Lock()
	defer c.mu.Unlock()

	if t := c.transports[key]; t != nil {
		return t, nil
	}

	dial := c.DialURL
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if key.isService {
		dial = c.DialService
	}

	if key.authorities != "" {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM([]byte(key.authorities)) {
			return nil, errors.New("its caBundle has no certificate in PEM")
		}
	}

	if c.transports == nil || len(c.transports) == maxTransports { // most are of authorities that were rotated
		replaced = c.transports
		c.transports = map[transportKey]*http.Transport{}
	}

	c.transports[key] = &http.Transport{
		TLSClientConfig:        config,
		TLSHandshakeTimeout:    MaxTimeout,
		IdleConnTimeout:        MaxTimeout,
		MaxIdleConnsPerHost:    32,
		MaxResponseHeaderBytes: 64 << 10,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, MaxTimeout) // a dial outlives its request
			defer cancel()
			return dial(ctx, network, address)
		},
	}

	return c.transports[key], nil
}

// Close ends the connections. No call may be under way.
func (c *Client) Close() { closeTransports(c.transports) }

func closeTransports(all map[transportKey]*http.Transport) {
	for _, t := range all {
		t.CloseIdleConnections()
	}
}

// ReviewVersion returns the first that is spoken here, or "". The two have the same fields.
func ReviewVersion(accepted []string) string {
	for _, v := range accepted {
		if v == "v1" || v == "v1beta1" {
			return v
		}
	}
	return ""
}

// CheckServiceName refuses a name or a namespace that would make a service's URL lead elsewhere. Any other passes, as
// in Kubernetes, since manifests have placeholders such as $(NAMESPACE).
func CheckServiceName(name string) (faults []string) {
	if strings.ContainsAny(name, `./\:@?#%[]`) {
		return []string{"must be a DNS label"}
	}
	return nil
}

// ValidateEndpoint does not check the caBundle, which is often a placeholder at first.
func ValidateEndpoint(e Endpoint, path *field.Path) field.ErrorList {
	var fault *field.Error
	switch s := e.Service; {
	case (e.URL == nil) == (s == nil):
		fault = field.Required(path, "must have either url or service")
	case s == nil:
		u, err := url.Parse(*e.URL)
		isHTTPS := err == nil && u.Scheme == "https" && u.Hostname() != ""
		if !isHTTPS || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
			fault = field.Invalid(path.Child("url"), *e.URL, "must be https://host[:port][/path]")
		}
	case s.Name == "":
		fault = field.Required(path.Child("service", "name"), "")
	case s.Namespace == "":
		fault = field.Required(path.Child("service", "namespace"), "")
	case CheckServiceName(s.Name) != nil:
		fault = field.Invalid(path.Child("service", "name"), s.Name, "must be a DNS label")
	case CheckServiceName(s.Namespace) != nil:
		fault = field.Invalid(path.Child("service", "namespace"), s.Namespace, "must be a DNS label")
	case s.Port != nil && (*s.Port < 1 || *s.Port > math.MaxUint16):
		fault = field.Invalid(path.Child("service", "port"), *s.Port, "must be from 1 to 65535")
	case s.Path != nil && !isServicePath(*s.Path):
		fault = field.Invalid(path.Child("service", "path"), *s.Path,
			`must begin with "/", and have DNS names as steps`)
	}

	if fault == nil {
		return nil
	}

	return field.ErrorList{fault}
}

func isServicePath(path string) bool {
	steps := strings.Split(strings.TrimSuffix(path, "/"), "/")
	for _, step := range steps[1:] {
		if len(apivalidation.NameIsDNSSubdomain(step, false)) > 0 {
			return false
		}
	}
	return steps[0] == ""
}
