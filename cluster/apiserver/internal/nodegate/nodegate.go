// Package nodegate answers what the addon of package nodeapi asks an API server. The asker may be a compromised worker,
// so each answer is only about that node.
package nodegate

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/url"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Gate is safe for concurrent use.
type Gate struct {
	Nodes *table.Table[state.NodeInfo]
	Pods  *workload.Pods
	Keys  *pki.Keys
	// Guard is that of all requests to the API.
	Guard func(w http.ResponseWriter, r *http.Request, q *kube.Request, next kube.Handler) error
	// APIHosts returns the names and addresses in this server's own certificate.
	APIHosts func(context.Context) []string
	// ServerHosts returns the names and addresses of all servers, and the addresses at which their APIs listen.
	ServerHosts func(context.Context) ([]string, error)
	// ShowPod returns a pod as JSON, or nil if there is none.
	ShowPod func(context.Context, kube.Name) ([]byte, error)
	Limits  *ratelimit.Limiter // for each node
}

// Answer is a nodelink.AnswerFunc.
func (g *Gate) Answer(ctx context.Context, q nodelink.Question) nodelink.Answer {
	body, err := g.findBody(ctx, q)
	if err != nil {
		status := kube.StatusOf(err)
		return nodelink.Refuse(int(status.Code), "%s", status.Message)
	}
	return nodelink.Answer{Code: http.StatusOK, Body: body}
}

func (g *Gate) findBody(ctx context.Context, q nodelink.Question) ([]byte, error) {
	done, err := g.Limits.Admit(q.Node, false)
	if err != nil {
		return nil, err
	}
	defer done()

	row, err := g.Nodes.Get(ctx, q.Node, raftstore.Local())
	if err != nil {
		return nil, apierrors.NewServiceUnavailable("the server does not know the node yet")
	}

	// The row does not tell before the node has registered, and a worker can put that off.
	node := new(row.Value)
	node.Status.Worker = q.IsWorker

	switch {
	case q.Review != nil:
		return nil, g.review(ctx, node, q.Review)
	case q.PublicKey != nil:
		return g.signCertificate(ctx, node, q.PublicKey)
	case q.Pods != nil:
		return g.listPods(ctx, node.Name, *q.Pods)
	}

	return nil, apierrors.NewBadRequest("the server does not know the question")
}

// sufficient has, for each subresource, those of which a role must grant one, as with a kubelet.
var sufficient = map[string][]string{
	"metrics": {"metrics"},
	"stats":   {"stats"},
	"pods":    {"pods", "proxy"},
	"healthz": {"healthz", "proxy"},
}

// review sends a request for the node's subresource through the API's guard. So the client meets the API's logins,
// limits, roles and audit log.
func (g *Gate) review(ctx context.Context, node *state.NodeInfo, review *nodelink.Review) error {
	subresources := sufficient[review.Subresource]
	if subresources == nil {
		return apierrors.NewBadRequest("the server does not know the subresource")
	}

	var refusals []error
	for _, subresource := range subresources {
		r, q := describeRequest(node, review, subresource)
		err := g.Guard(discardedAnswer{}, r.WithContext(ctx), q,
			func(http.ResponseWriter, *http.Request, *kube.Request) error { return nil })
		if !apierrors.IsForbidden(err) {
			return err
		}

		refusals = append(refusals, err)
	}

	return refusals[0]
}

func describeRequest(node *state.NodeInfo, review *nodelink.Review, subresource string) (*http.Request, *kube.Request) {
	q := &kube.Request{
		Path:        "/api/v1/nodes/" + node.Name + "/" + subresource,
		Verb:        "get",
		Version:     "v1",
		Resource:    "nodes",
		Name:        node.Name,
		Subresource: subresource,
	}

	r := &http.Request{
		Method:     http.MethodGet,
		URL:        &url.URL{Path: q.Path},
		Header:     http.Header{"User-Agent": {"node/" + node.Name}},
		Body:       http.NoBody,
		RemoteAddr: node.Status.Addr.String(),
		TLS:        &tls.ConnectionState{},
	}
	if review.Token != "" {
		r.Header.Set("Authorization", "Bearer "+review.Token)
	}
	if certificate, err := x509.ParseCertificate(review.Certificate); err == nil {
		r.TLS.PeerCertificates = []*x509.Certificate{certificate}
	}

	return r, q
}

type discardedAnswer struct{}

func (discardedAnswer) Header() http.Header         { return http.Header{} }
func (discardedAnswer) Write(b []byte) (int, error) { return len(b), nil }
func (discardedAnswer) WriteHeader(int)             {}

// maxPods is far more than a node has addresses for.
const maxPods = 4096

// listPods reads the pods by their keys, since a list would cost as much as the cluster has pods.
func (g *Gate) listPods(ctx context.Context, node string, keys []string) ([]byte, error) {
	if len(keys) > maxPods {
		return nil, apierrors.NewRequestEntityTooLargeError("the node has too many pods")
	}

	var items [][]byte
	seen := map[string]bool{}
	for _, key := range keys {
		if seen[key] {
			continue
		}
		seen[key] = true

		item, err := g.showIfPlaced(ctx, node, key)
		if err != nil {
			return nil, err
		}
		if item != nil {
			items = append(items, item)
		}
	}

	const start, end = `{"kind":"PodList","apiVersion":"v1","metadata":{},"items":[`, "]}\n"
	return slices.Concat([]byte(start), bytes.Join(items, []byte(",")), []byte(end)), nil
}

// showIfPlaced looks at the row before and after, since a pod of another node may take the key meanwhile.
func (g *Gate) showIfPlaced(ctx context.Context, node, key string) ([]byte, error) {
	before, err := g.findPlacement(ctx, node, key)
	if before == 0 {
		return nil, err
	}

	item, err := g.ShowPod(ctx, kube.ParseName(key))
	if err != nil {
		return nil, err
	}

	after, err := g.findPlacement(ctx, node, key)
	if after != before {
		return nil, err
	}

	return item, nil
}

// findPlacement returns 0 unless the pod is placed on the node.
func (g *Gate) findPlacement(ctx context.Context, node, key string) (uint64, error) {
	row, err := g.Pods.Get(ctx, key, raftstore.Local())
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		return 0, nil
	case err != nil || row.Value.Status.Node != node:
		return 0, err
	}
	return row.Value.Status.Placement, nil
}
