package registry

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// podHeader has the key of the pod for which a worker pulls, so that a server needs no index of all pods.
const podHeader = "Clusterparts-Pod"

// ownServer is the node that a worker dials.
const ownServer = ""

// workerKey leads to the name of the worker in the context of its requests.
type workerKey struct{}

// workerConn is a connection from a worker.
type workerConn struct {
	net.Conn
	name string
}

func (p *peers) acceptWorker(ctx context.Context, from string, c net.Conn) {
	p.accept(ctx, from, workerConn{c, from})
}

func noteWorker(ctx context.Context, c net.Conn) context.Context {
	if worker, ok := c.(watchedConn).Conn.(workerConn); ok {
		return context.WithValue(ctx, workerKey{}, worker.name)
	}
	return ctx
}

// pulledRepository returns "" unless the request reads a manifest or a blob.
func pulledRepository(req *http.Request) string {
	parts := routePattern.FindStringSubmatch(req.URL.Path)
	if parts == nil || parts[2] != "manifests" && parts[2] != "blobs" ||
		req.Method != http.MethodGet && req.Method != http.MethodHead {
		return ""
	}
	return parts[1]
}

func mayPullFor(p *workload.Pod, node, repository string) bool {
	return p.Status.Node == node && !p.Finished() &&
		slices.ContainsFunc(append(p.AllContainers(), p.Debug...), func(c workload.Container) bool {
			name, err := parseName(c.Image)
			return err == nil && name.repository == repository
		})
}

// admitsWorker reports whether the pod of a worker's request lets the worker pull from a repository.
func (r *Registry) admitsWorker(req *http.Request, repository string, opts ...raftstore.ReadOption) (bool, error) {
	worker, _ := req.Context().Value(workerKey{}).(string)
	pod := req.Header.Get(podHeader)
	if repository == "" || pod == "" || len(pod) >= 512 {
		return false, nil
	}

	row, err := r.node.Pods.Get(req.Context(), pod, opts...)
	if errors.Is(err, raftstore.ErrNotFound) {
		return false, nil
	}

	return err == nil && mayPullFor(&row.Value, worker, repository), err
}

// routeForWorker serves the repositories that the worker's pods name. It does not tell whether another exists.
func (r *Registry) routeForWorker(w http.ResponseWriter, req *http.Request) error {
	if req.URL.Path == importedPath {
		return r.answerImported(w, req)
	}

	isAllowed, err := r.admitsWorker(req, pulledRepository(req))
	if err != nil {
		return err
	}
	if isAllowed {
		return r.route(w, req)
	}

	r.denied.Add(1)
	return refuse(http.StatusForbidden, "DENIED", "a worker may only pull, from the repositories that its pods name")
}

// serverTransport takes the requests of a worker's image store to its server.
type serverTransport struct{ *peers }

func (t serverTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	pod, err := t.findPod(req.Context(), pulledRepository(req))
	if err != nil {
		return nil, err
	}

	req = req.Clone(req.Context())
	req.Header.Set(podHeader, pod)
	return t.to(Host).RoundTrip(req)
}

// findPod returns the key of one of the worker's pods that names a repository, or "".
func (t serverTransport) findPod(ctx context.Context, repository string) (key string, _ error) {
	for row, err := range t.node.Share.Pods.All(ctx) {
		if err != nil {
			return "", err
		}
		if mayPullFor(&row.Value, t.node.Name(), repository) {
			key = row.Key
			if row.Value.Status.Stop == "" { // one that stops may be gone on arrival
				break
			}
		}
	}

	return key, nil
}
