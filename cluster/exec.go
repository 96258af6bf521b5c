package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/podexec"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ExecOptions say what [Node.Exec] runs.
type ExecOptions = state.ExecOptions

// ErrNotRunning means that a pod, or the container that was named, does not run at present.
var ErrNotRunning = state.ErrNotRunning

// Exec runs a command in the pod with that key, on whichever node it is, and returns when it has ended. The end of ctx
// kills it, and so does the end of the pod or of either node. Without a Command it attaches to the container until that
// or ctx ends.
//
// Errors: *state.ExitError if the command has failed; *clusterparts.FieldError; raftstore.ErrNotFound if there is no
// such pod; [ErrNotRunning]; errors.ErrUnsupported if the pod's runner cannot do that; io.ErrUnexpectedEOF if the
// connection breaks or is silent for 10 s; ErrNoStore; those of the store, and of connecting to the pod's node.
func (n *Node) Exec(ctx context.Context, podKey string, opts ExecOptions) error {
	return n.wiring.exec(ctx, podKey, opts)
}

// DialPod connects to a TCP port of the pod with that key, on whichever node it is, as kubectl port-forward does. It
// goes through the nodes' port, past policies. With a network namespace any port can be reached, also on the pod's
// localhost; otherwise only its Ports. ctx limits only the dialing, and the end of either direction closes both.
// Errors: those of [Node.Exec] that apply, and of connecting.
func (n *Node) DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error) {
	return n.wiring.dialPod(ctx, podKey, port)
}

func findContainer(p *workload.Pod, name string) (workload.Container, error) {
	c, found := p.FindContainer(name)
	if !found {
		return c, &clusterparts.FieldError{
			Object: "Pod " + p.Key(),
			Path:   "Container",
			Reason: fmt.Sprintf("is %.70q; the pod has no such container", name),
		}
	}
	return c, nil
}

func (w *wiring) findPlacedPod(ctx context.Context, key string) (*workload.Pod, error) {
	if w.KV == nil {
		return nil, ErrNoStore
	}

	row, err := w.Share.Pods.Get(ctx, key)
	switch p := &row.Value; {
	case err != nil:
		return nil, fmt.Errorf("cluster: finding pod %s: %w", key, err)
	case p.Status.Node == "" || p.Finished():
		return nil, fmt.Errorf("%w: %s", ErrNotRunning, key)
	default:
		return p, nil
	}
}

func (w *wiring) exec(ctx context.Context, podKey string, opts ExecOptions) error {
	if err := podexec.Validate(podKey, opts); err != nil {
		return err
	}

	pod, err := w.findPlacedPod(ctx, podKey)
	if err != nil {
		return err
	}

	container, err := findContainer(pod, opts.Container)
	if err != nil {
		return err
	}

	c, err := w.dialNode(ctx, pod.Status.Node, podexec.Request, podexec.Target{
		Pod:       podKey,
		Placement: pod.Status.Placement,
	})
	if err != nil {
		return err
	}

	opts.Container = container.Name
	return podexec.Call(ctx, c, opts)
}

func (w *wiring) acceptExec(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var to podexec.Target
	if err := json.Unmarshal(args, &to); err != nil || w.agent == nil {
		return nil, errors.Join(err, errors.New("it runs no such pod"))
	}

	return func(ctx context.Context, c *peer.Conn) error {
		return podexec.Serve(ctx, c, func(ctx context.Context, o ExecOptions) error {
			e := runner.Exec{
				Command: o.Command,
				Stdin:   o.Stdin,
				Stdout:  o.Stdout,
				Stderr:  o.Stderr,
				TTY:     o.TTY,
				Resize:  o.Resize,
			}
			return w.agent.Exec(ctx, to.Pod, to.Placement, o.Container, e)
		})
	}, nil
}

// dialRequest is the request between nodes behind DialPod. A line with a dialResult follows its reply.
const dialRequest = "dial"

type dialTarget struct {
	podexec.Target
	Port uint16 `json:"port"`
}

type dialResult struct {
	Error   string `json:"error,omitempty"`
	Stopped bool   `json:"stopped,omitempty"`
}

func (w *wiring) dialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error) {
	pod, err := w.findPlacedPod(ctx, podKey)
	if err != nil {
		return nil, err
	}

	c, err := w.dialNode(ctx, pod.Status.Node, dialRequest, dialTarget{
		podexec.Target{Pod: podKey, Placement: pod.Status.Placement},
		port,
	})
	if err != nil {
		return nil, err
	}

	var result dialResult
	stop := context.AfterFunc(ctx, func() { c.Close() })
	switch err = c.ReceiveLine(&result); {
	case !stop():
		err = context.Cause(ctx)
	case result.Stopped:
		err = ErrNotRunning
	case result.Error != "":
		err = errors.New(result.Error)
	}

	if err != nil {
		c.Close()
		return nil, fmt.Errorf("cluster: connecting to port %d of %s: %w", port, podKey, err)
	}

	return c, nil
}

func (w *wiring) acceptDial(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var to dialTarget
	if err := json.Unmarshal(args, &to); err != nil || w.agent == nil {
		return nil, errors.Join(err, errors.New("it runs no such pod"))
	}

	return func(ctx context.Context, c *peer.Conn) error {
		dialing, cancel := context.WithTimeout(ctx, w.cfg.Failover)
		defer cancel()
		pod, err := w.agent.DialPod(dialing, to.Pod, to.Placement, to.Port)
		if err != nil {
			return c.SendLine(dialResult{events.Shorten(err.Error()), errors.Is(err, ErrNotRunning)})
		}
		return c.Join(ctx, pod, func() error { return c.SendLine(dialResult{}) })
	}, nil
}
