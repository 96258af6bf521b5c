package nodeapi

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/raftstore"
)

// askTimeout is less than Prometheus waits for a scrape.
const askTimeout = 5 * time.Second

var noAPI = nodelink.Refuse(http.StatusServiceUnavailable, "the node reaches no API server")

// serveServer answers an API server's proxy, and a server that has no API server of its own.
func (e *endpoints) serveServer(ctx context.Context, _ string, c net.Conn) {
	nodelink.Serve(ctx, c, func(ctx context.Context, q nodelink.Question) nodelink.Answer {
		if q.Get != nil {
			return e.answerProxy(ctx, q.Get)
		}
		if answer := e.node.Internals().APIServer(); answer != nil {
			return answer(ctx, q)
		}
		return noAPI
	})
}

// serveWorker lets a worker ask only in its own name, and never for the paths of a node.
func (e *endpoints) serveWorker(ctx context.Context, worker string, c net.Conn) {
	nodelink.Serve(ctx, c, func(ctx context.Context, q nodelink.Question) nodelink.Answer {
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()

		q.Node, q.IsWorker, q.Get = worker, true, nil
		return e.askAsServer(ctx, q)
	})
}

// askAPI asks about this node.
func (e *endpoints) askAPI(ctx context.Context, q nodelink.Question) nodelink.Answer {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	q.Node = e.node.Name()
	if !e.node.IsWorker() {
		return e.askAsServer(ctx, q)
	}

	a, err := nodelink.Ask(ctx, e.node.DialAddon, "", q)
	if err != nil {
		e.node.Config().Logger.Debug("a server has not answered for the node's metrics", "error", err)
		return noAPI
	}

	return a
}

// askAsServer asks the node's own API server, or else the first that answers among those of the other servers.
func (e *endpoints) askAsServer(ctx context.Context, q nodelink.Question) nodelink.Answer {
	if answer := e.node.Internals().APIServer(); answer != nil {
		return answer(ctx, q)
	}

	for _, server := range e.node.Store.Peers() {
		row, err := e.node.Nodes.Get(ctx, server.Name, raftstore.Local())
		if err != nil || row.Value.Status.State != cluster.Up || server.Name == e.node.Name() {
			continue
		}

		a, err := nodelink.Ask(ctx, e.node.DialAddon, server.Name, q)
		if err == nil && a.Code != http.StatusServiceUnavailable {
			return a
		}
	}

	return noAPI
}
