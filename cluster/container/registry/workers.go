package registry

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"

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
			rest, ok := strings.CutPrefix(c.Image, Host+"/"+repository)
			return ok && (rest == "" || rest[0] == ':' || rest[0] == '@')
		})
}

// routeForWorker serves the repositories that the worker's pods name. It does not tell whether another exists.
func (r *Registry) routeForWorker(w http.ResponseWriter, req *http.Request) error {
	worker, _ := req.Context().Value(workerKey{}).(string)
	repository, pod := pulledRepository(req), req.Header.Get(podHeader)
	if repository != "" && pod != "" && len(pod) < 512 {
		row, err := r.node.Pods.Get(req.Context(), pod)
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		if err == nil && mayPullFor(&row.Value, worker, repository) {
			return r.route(w, req)
		}
	}

	r.denied.Add(1)
	return refuse(http.StatusForbidden, "DENIED", "a worker may only pull, from the repositories that its pods name")
}

// serverTransport takes the requests of a worker's image store to its server.
type serverTransport struct{ *peers }

func (t serverTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	req, repository := req.Clone(req.Context()), pulledRepository(req)
	for row, err := range t.node.Share.Pods.All(req.Context()) {
		if err != nil {
			return nil, err
		}
		if mayPullFor(&row.Value, t.node.Name(), repository) {
			req.Header.Set(podHeader, row.Key)
			if row.Value.Status.Stop == "" { // one that stops may be gone on arrival
				break
			}
		}
	}

	return t.to(Host).RoundTrip(req)
}
