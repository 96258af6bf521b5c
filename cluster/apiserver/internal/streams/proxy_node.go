package streams

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	utilnet "k8s.io/apimachinery/pkg/util/net"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/internal/exposition"
)

// kubeletPort is what clients name that do not look at the Node.
const kubeletPort = "10250"

// NodeProxy serves nodes/proxy. That leads only to the addon of package nodeapi, and never to a port of the machine.
type NodeProxy struct {
	// FindPort returns the port that the Node shows, or a NotFound.
	FindPort func(ctx context.Context, node string) (uint16, error)
	Dial     nodelink.DialFunc
	Admit    func(ctx context.Context, q *kube.Request, options *kube.Object) error
}

// AddSubresource gives it to the type.
func (p NodeProxy) AddSubresource(nodes *kube.Type) {
	nodes.Subresources["proxy"] = &kube.Subresource{Serve: p.serve, Verbs: []string{"get"}, Kind: "NodeProxyOptions"}
}

func (p NodeProxy) serve(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
	ctx := r.Context()
	_, name, port, isValid := utilnet.SplitSchemeNamePort(q.Name)
	if !isValid {
		return badRequest("the name is %.80q; must be NAME or NAME:PORT", q.Name)
	}

	options := &corev1.NodeProxyOptions{Path: q.Rest}
	options.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("NodeProxyOptions"))
	if err := p.Admit(ctx, q, kube.From(options)); err != nil {
		return err
	}

	own, err := p.FindPort(ctx, name)
	if err != nil {
		return err
	}
	if port != "" && port != kubeletPort && port != strconv.Itoa(int(own)) {
		return badRequest("the port is %.20q; the proxy of a node leads only to the kubelet's paths", port)
	}

	question := nodelink.Question{Get: &nodelink.Get{
		Path:           cmp.Or(q.Rest, "/"),
		Query:          r.URL.RawQuery,
		AcceptEncoding: r.Header.Get("Accept-Encoding"),
	}}

	err = nodelink.Stream(ctx, p.Dial, name, question, func(a nodelink.Answer, body io.Reader) error {
		passAnswer(ctx, w, a, body)
		return nil
	})
	if err != nil {
		return unavailable("asking node %s for its metrics: %v", name, err)
	}

	return nil
}

// passAnswer lets the node choose only between harmless types, since a worker's page would have the API's origin.
func passAnswer(ctx context.Context, w http.ResponseWriter, a nodelink.Answer, body io.Reader) {
	contentType := "text/plain; charset=utf-8"
	if a.ContentType == exposition.ContentType || a.ContentType == "application/json" {
		contentType = a.ContentType
	}

	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Content-Length", strconv.FormatInt(a.Size, 10)) // so the client notices a missing part
	if a.IsGzip {
		w.Header().Set("Content-Encoding", "gzip")
	}

	ctx, cancel := context.WithTimeout(ctx, nodelink.Timeout)
	defer cancel()
	defer breakOffWith(ctx, w)()

	w.WriteHeader(a.Code)
	if sent, _ := io.Copy(w, body); sent < a.Size {
		breakOff(w)
	}
}
