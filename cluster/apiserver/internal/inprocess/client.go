// Package inprocess lets the server's own controllers call a handler of the API without a connection. So a controller
// treats the objects of extension servers like all others. The calls pass admission, but not the guard.
package inprocess

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
)

const (
	timeout        = 10 * time.Second
	maxAnswerBytes = 32 << 20
)

// Client is safe for concurrent use.
type Client struct {
	Handler kube.Handler
	// User is what admission and extension servers see.
	User kube.User
}

// ForController returns the client of the controller that has this name in Kubernetes. Users choose what a controller
// acts on, so it is not in the group system:masters, which policies and webhooks usually exempt. An extension server
// authorizes the controller by its default role.
func ForController(name string, api kube.Handler) Client {
	user := admission.Controller(name)
	user.Groups = append(user.Groups, rbac.ControllerPrefix+name)
	return Client{Handler: api, User: user}
}

// Call is one request.
type Call struct {
	Method string // default: GET
	// Path has the segments, which may come from users: none can lead to another path.
	Path   []string
	Query  url.Values
	Header http.Header
	Body   any // a PATCH has a merge patch
}

// Path returns the segments of a path within a version of a group. The namespace may be empty.
func Path(version schema.GroupVersion, namespace string, rest ...string) []string {
	path := []string{"apis", version.Group, version.Version}
	if version.Group == "" {
		path = []string{"api", version.Version}
	}
	if namespace != "" {
		path = append(path, "namespaces", namespace)
	}
	return append(path, rest...)
}

// Answer has a code of success, or 304.
type Answer struct {
	Code   int
	Header http.Header
	Body   []byte
}

// Do sends a call, and decodes the answer unless into is nil. A refusal is one of Kubernetes' status errors.
func (c Client) Do(ctx context.Context, call Call, into any) error {
	answer, err := c.Send(ctx, call)
	if err != nil || into == nil {
		return err
	}

	if err := json.Unmarshal(answer.Body, into); err != nil {
		return fmt.Errorf("decoding the answer of /%s: %w", strings.Join(call.Path, "/"), err)
	}

	return nil
}

// Send is Do without decoding.
func (c Client) Send(ctx context.Context, call Call) (*Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	r, err := call.newRequest(ctx)
	if err != nil {
		return nil, err
	}

	q, err := kube.ParseRequest(r)
	if err != nil {
		return nil, err
	}

	q.User = c.User
	w := &recorder{answer: Answer{Code: http.StatusOK, Header: http.Header{}}}
	if err := c.Handler(w, r, q); err != nil {
		return nil, err
	}

	switch a := &w.answer; {
	case w.err != nil:
		return nil, fmt.Errorf("reading %s: %w", q.Path, w.err)
	case a.Code/100 == 2, a.Code == http.StatusNotModified:
		return a, nil
	default:
		return nil, refusalIn(a)
	}
}

func (call Call) newRequest(ctx context.Context) (*http.Request, error) {
	for _, segment := range call.Path {
		if segment == "" || segment == "." || segment == ".." || strings.Contains(segment, "/") {
			return nil, apierrors.NewBadRequest(fmt.Sprintf("%.80q is not a valid name", segment))
		}
	}

	var body []byte
	header := http.Header{"Accept": {"application/json"}, "User-Agent": {"clusterparts"}}
	if call.Body != nil {
		body = kube.Encode(call.Body)
		header.Set("Content-Type", "application/json")
	}
	if call.Method == http.MethodPatch {
		header.Set("Content-Type", "application/merge-patch+json")
	}

	maps.Copy(header, call.Header)
	to := url.URL{Path: "/" + strings.Join(call.Path, "/"), RawQuery: call.Query.Encode()}
	r, err := http.NewRequestWithContext(ctx, cmp.Or(call.Method, http.MethodGet), to.String(), bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("making the request: %w", err)
	}

	r.Header = header
	return r, nil
}

func refusalIn(a *Answer) error {
	var status metav1.Status
	if json.Unmarshal(a.Body, &status) != nil || status.Kind != "Status" {
		status = metav1.Status{Message: fmt.Sprintf("the answer has status %d: %s", a.Code, bytes.TrimSpace(a.Body))}
	}

	status.Code = int32(a.Code)
	status.Message = fmt.Sprintf("%.500s", status.Message)
	return &apierrors.StatusError{ErrStatus: status}
}

type recorder struct {
	answer Answer
	err    error
}

func (w *recorder) Header() http.Header  { return w.answer.Header }
func (w *recorder) WriteHeader(code int) { w.answer.Code = code }

func (w *recorder) Write(data []byte) (int, error) {
	if len(w.answer.Body)+len(data) > maxAnswerBytes {
		w.err = fmt.Errorf("the answer has more than %d bytes", maxAnswerBytes)
		return 0, w.err
	}

	w.answer.Body = append(w.answer.Body, data...)
	return len(data), nil
}
