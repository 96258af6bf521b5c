package dispatcher

import (
	"context"
	"encoding/json"
	"errors"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/raftstore"
)

// RelayRequest is the name under which a server serves [Dispatcher.AcceptRelay].
const RelayRequest = "worker"

// DialWorker returns a stream for one request of package peer, through the worker's server. ctx limits the life of the
// stream.
func (d *Dispatcher) DialWorker(ctx context.Context, worker string) (net.Conn, error) {
	// Without one it may still be connected here.
	lease, _ := d.cfg.Store.Get(ctx, schema.Leases+worker, raftstore.Local())
	if server := string(lease.Value); server != "" && server != d.cfg.Server {
		row, err := d.cfg.Tables.Nodes.Get(ctx, server, raftstore.Local())
		if err != nil || row.Value.Status.Worker {
			return nil, errNotConnected
		}
		return d.cfg.Peers.Dial(ctx, server, row.Value.Status.Addr, RelayRequest, worker)
	}

	s, err := d.findSession(worker)
	if err != nil {
		return nil, err
	}

	return s.link.Open(workerapi.Request), nil
}

var errNotConnected = errors.New("the worker has no connection to a server")

func (d *Dispatcher) findSession(worker string) (*session, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s := d.sessions[worker]; s != nil {
		return s, nil
	}
	return nil, errNotConnected
}

// AcceptRelay is a peer.Handler. It joins another server's connection with a stream to one of this server's workers.
func (d *Dispatcher) AcceptRelay(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var worker string
	if err := json.Unmarshal(args, &worker); err != nil {
		return nil, err
	}
	s, err := d.findSession(worker)
	return func(ctx context.Context, c *peer.Conn) error {
		return c.Join(ctx, s.link.Open(workerapi.Request), func() error { return nil })
	}, err
}
