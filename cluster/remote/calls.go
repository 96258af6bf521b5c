package remote

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/relay"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxNameBytes is more than any key of a pod or name of a node has.
const maxNameBytes = 400

// explainTime is how long after its deadline a drain may take to learn what it waited for.
const explainTime = 250 * time.Millisecond

// DialPod connects to a TCP port of the pod with the given key, as cluster.Node.DialPod does. The client needs
// permission to write the pod's row. ctx limits only the dialing; [Client.Close] closes the connection.
//
// Errors: the errors of cluster.Node.DialPod and of [Client.Logs].
func (c *Client) DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error) {
	if err := podexec.Validate(podKey, state.ExecOptions{}); err != nil {
		return nil, err
	}

	life, end := c.untilClosed(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, end)
	conn, err := c.askAboutPod(life, podKey, relay.Dial, func(cluster string) any {
		return relay.DialQuery{Cluster: cluster, Pod: podKey, Port: port}
	})

	if err == nil {
		err = relay.ReceiveResult(conn)
	}

	if !stop() {
		err = context.Cause(ctx)
	} else if err != nil {
		err = cmp.Or(context.Cause(life), err)
	}

	if err != nil {
		end()
		return nil, fmt.Errorf("remote: connecting to port %d of %s: %w", port, podKey, err)
	}

	return &podConn{conn, end}, nil
}

type podConn struct {
	net.Conn
	end func()
}

func (c *podConn) Close() error {
	defer c.end()
	return c.Conn.Close()
}

// Usage returns the CPU and memory usage of the pods whose keys begin with prefix, as cluster.Node.Usage does. The
// client needs permission to read the rows of the pods.
//
// Errors: raftstore.ErrDenied; raftstore.ErrVersion if the server is too old; io.ErrUnexpectedEOF if the server is
// lost; the errors of connecting.
func (c *Client) Usage(ctx context.Context, prefix string) (all []state.Usage, err error) {
	err = c.call(ctx, relay.CallQuery{Method: relay.Usage, Name: prefix}, &all)
	return all, err
}

// Events returns the result of cluster.Node.Events on the client's server. The client needs permission to read all keys
// below workload.Prefix. The errors are the same as for [Client.Usage].
func (c *Client) Events(ctx context.Context) (all []state.Event, err error) {
	err = c.call(ctx, relay.CallQuery{Method: relay.Events}, &all)
	return all, err
}

// WaitRevision waits until the data planes of all nodes have reached a revision, as cluster.Node.WaitRevision does. The
// errors are the same as for [Client.Usage].
func (c *Client) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	return c.call(ctx, relay.CallQuery{Method: relay.WaitRevision, Revision: rev}, nil)
}

// Cordon keeps new pods off the named node, as cluster.Node.Cordon does.
//
// Errors: raftstore.ErrNotFound, and the errors of the store.
func (c *Client) Cordon(ctx context.Context, name string) error {
	_, err := c.Nodes.Update(ctx, name, func(i *state.NodeInfo) error { i.Cordoned = true; return nil })
	return err
}

// Uncordon undoes [Client.Cordon] and [Client.Drain]. The errors are the same as for Cordon.
func (c *Client) Uncordon(ctx context.Context, name string) error {
	_, err := c.Nodes.Update(ctx, name, func(i *state.NodeInfo) error {
		i.Cordoned, i.Draining = false, false
		return nil
	})
	return err
}

// Drain moves the pods off the named node, as cluster.Node.Drain does. The client needs permission to write the node's
// row.
//
// Errors: the errors of cluster.Node.Drain and of [Client.Usage].
func (c *Client) Drain(ctx context.Context, name string) error {
	err := c.call(ctx, relay.CallQuery{Method: relay.Drain, Name: name}, nil)
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), explainTime)
	defer cancel()

	if row, _ := c.Nodes.Get(ctx, name); row.Value.Status.Message != "" {
		// The error does without it if it cannot be read.
		err = fmt.Errorf("%w; %s", err, row.Value.Status.Message)
	}

	return err
}

// Forget removes a node that is gone for good, as cluster.Node.Forget does. The client needs permission to write every
// key.
//
// Errors: a *state.LossError and the other errors of cluster.Node.Forget; the errors of [Client.Usage].
func (c *Client) Forget(ctx context.Context, name string) error {
	return c.ForgetWith(ctx, name, state.RemoveOptions{})
}

// ForgetWith is [Client.Forget] with options. Force it only if you know that the machine is switched off.
func (c *Client) ForgetWith(ctx context.Context, name string, opts state.RemoveOptions) error {
	var loss *state.LossError
	err := c.call(ctx, relay.CallQuery{Method: relay.ForgetWith, Name: name, Force: opts.Force}, &loss)
	if err == nil && loss != nil {
		return loss
	}

	return err
}

// call has the client's server call one of its own methods. result may be nil.
func (c *Client) call(ctx context.Context, q relay.CallQuery, result any) error {
	if len(q.Name) > maxNameBytes {
		return &clusterparts.FieldError{
			Object: "remote.Client",
			Path:   q.Method,
			Reason: fmt.Sprintf("takes a name of at most %d bytes", maxNameBytes),
		}
	}

	ctx, cancel := c.untilClosed(ctx)
	defer cancel()

	awaitServer := func() error { // any answer will do
		_, err := c.Store.Get(ctx, c.Nodes.Prefix())
		if !errors.Is(err, raftstore.ErrNotFound) && !errors.Is(err, raftstore.ErrDenied) {
			return err
		}
		return nil
	}

	conn, err := c.ask(ctx, awaitServer, relay.Call, func(cluster string) any { q.Cluster = cluster; return q })
	var stream io.ReadCloser
	if err == nil {
		stream, err = relay.Receive(ctx, conn, func() {})
	}

	if err == nil {
		defer stream.Close()
		if result != nil {
			err = json.NewDecoder(stream).Decode(result)
		}
	}

	if err != nil {
		return fmt.Errorf("remote: calling %s: %w", q.Method, cmp.Or(context.Cause(ctx), err))
	}

	return nil
}

// untilClosed returns a context that also ends with the client.
func (c *Client) untilClosed(ctx context.Context) (_ context.Context, release context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.ctx, func() { cancel(clusterparts.ErrClosed) })
	return ctx, func() { stop(); cancel(nil) }
}
